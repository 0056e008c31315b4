//! Tells the operator how to reach a node that is ready. These lines go to service logs, so they contain no keys.

use ashlar::config::NodeConfig;
use ashlar_types::Role;

pub(super) fn lines(config: &NodeConfig) -> Vec<String> {
    let is_gateway = config.has(Role::Gateway);
    // The admin port uses the certificate of the S3 port.
    let scheme = if is_gateway && config.s3.tls_cert.is_some() { "https" } else { "http" };
    let url = |listen| format!("{scheme}://{}", reachable(listen));
    let mut lines = Vec::new();
    if config.admin.serve {
        lines.push(format!("Console: {}/console/", url(&config.admin.listen)));
    }
    if is_gateway {
        let region = match config.s3.region.as_str() {
            ashlar_s3::DEFAULT_REGION => String::new(),
            region => format!(" --region {region}"),
        };
        lines.push(format!("Client:  aws --endpoint-url {}{region} s3 ls", url(&config.s3.listen)));
        lines.push(
            "Keys:    `ashlar key create --help` shows how to create an access key".to_owned(),
        );
    }
    lines
}

/// Replaces a wildcard address, which clients cannot connect to, with loopback.
fn reachable(listen: &str) -> String {
    match listen.rsplit_once(':') {
        Some(("0.0.0.0", port)) => format!("127.0.0.1:{port}"),
        Some(("[::]", port)) => format!("[::1]:{port}"),
        _ => listen.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn banner(settings: &str) -> Vec<String> {
        lines(&toml::from_str(&format!("dir = 'd'\n{settings}")).unwrap())
    }

    #[test]
    fn the_urls_follow_the_addresses_the_certificate_and_the_region() {
        let settings = "admin.listen = '[::]:1'\n\
            s3 = { listen = '0.0.0.0:2', region = 'eu', tls_cert = 'c', tls_key = 'k' }";
        assert_eq!(
            banner(settings),
            [
                "Console: https://[::1]:1/console/",
                "Client:  aws --endpoint-url https://127.0.0.1:2 --region eu s3 ls",
                "Keys:    `ashlar key create --help` shows how to create an access key"
            ]
        );
    }

    #[test]
    fn closed_ports_are_omitted() {
        assert_eq!(banner("roles = ['data']"), ["Console: http://127.0.0.1:7401/console/"]);
        assert!(banner("roles = ['data']\nadmin.serve = false").is_empty());
    }
}
