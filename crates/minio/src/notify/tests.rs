use super::*;

/// `options` are `OPTION=value` pairs, separated by semicolons.
fn translated(kind: &str, suffix: &str, options: &str) -> Translation {
    let pairs = options.split(';').map(|pair| pair.split_once('=').unwrap());
    let variables =
        pairs.map(|(option, value)| (format!("{PREFIX}{kind}_{option}{suffix}"), value.to_owned()));
    translate(&variables.collect(), &|path| {
        path.strip_prefix('/').map(str::to_owned).ok_or_else(|| io::ErrorKind::NotFound.into())
    })
}

fn summary(target: AddTarget) -> String {
    let [url, password, key] =
        [target.url, target.password, target.client_key_pem].map(|one| one.map(|secret| secret.0));
    let parts = [
        Some(target.name),
        url,
        target.topic,
        password,
        target.ca_pem,
        target.client_cert_pem,
        key,
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}

#[test]
fn each_type_becomes_a_target_named_after_its_id_and_type() {
    let cases = [
        (
            "WEBHOOK",
            "ENDPOINT=https://h/e;AUTH_TOKEN=p;CLIENT_CERT=/c;CLIENT_KEY=/k",
            "webhook https://h/e p c k",
        ),
        (
            "KAFKA",
            "BROKERS=a:1, b:2;TOPIC=t;TLS=on;CLIENT_TLS_CERT=/c;CLIENT_TLS_KEY=/k",
            "kafka kafkas://a:1,b:2 t c k",
        ),
        (
            "KAFKA",
            "BROKERS=a;TOPIC=t;SASL=on;SASL_USERNAME=u@;SASL_PASSWORD=p;SASL_MECHANISM=sha512",
            "kafka kafka://u%40@a?sasl=scram-sha-512 t p",
        ),
        ("NATS", "ADDRESS=h:1;SUBJECT=t;TOKEN=p;CERT_AUTHORITY=/a", "nats natss://h:1 t p a"),
        (
            "AMQP",
            "URL=amqp://u:p@h;EXCHANGE=a&b;ROUTING_KEY=t",
            "amqp amqp://u:p@h?exchange=a%26b t",
        ),
        ("REDIS", "ADDRESS=h:1;KEY=t;USER=;PASSWORD=p", "redis redis://h:1 t p"),
        (
            "POSTGRES",
            r"TABLE=T;CONNECTION_STRING=host=::1 user = u password='a \'b' dbname=d",
            "postgresql postgres://u@[::1]:5432/d?sslmode=require t a 'b",
        ),
        (
            "POSTGRES",
            "TABLE=t;CONNECTION_STRING=postgres://u:%2F@h:1/d?sslmode=verify-full&sslrootcert=/a",
            "postgresql postgres://u@h:1/d?sslmode=require t / a",
        ),
    ];
    for (kind, options, expected) in cases {
        for (suffix, id) in [("", "_"), ("_PRIMARY", "PRIMARY"), ("_my_id", "my_id")] {
            let targets = translated(kind, suffix, &format!("ENABLE=on;{options}")).targets;
            let found: Vec<_> = targets.into_iter().map(summary).collect();
            assert_eq!(found, [format!("{id}-{expected}")]);
        }
    }
}

#[test]
fn what_has_no_effect_is_reported_without_its_value() {
    let cases = [
        ("MQTT", "PASSWORD=hunter2", 0, "MQTT_PASSWORD_A is ignored: the supported types"),
        ("WEBHOOK", "TOKEN=hunter2", 0, "TOKEN_A is ignored: the option is unknown"),
        ("WEBHOOK", "ENDPOINT=hunter2", 0, "ENABLE_A is not set"),
        ("WEBHOOK", "ENABLE=hunter2", 0, "must be `on` or `off`"),
        ("WEBHOOK", "ENABLE=on", 0, "ENDPOINT_A is not set"),
        ("WEBHOOK", "ENABLE=on;ENDPOINT=e;CLIENT_KEY=hunter2", 0, "cannot be read"),
        ("KAFKA", "ENABLE=on;BROKERS=a;TOPIC=t;TLS_SKIP_VERIFY=on", 1, "always verified"),
        ("NATS", "ENABLE=on;STREAMING=on", 0, "use JetStream"),
        ("NATS", "ENABLE=on;ADDRESS=nats://hunter2:1;SUBJECT=t", 0, "must be HOST:PORT"),
        ("REDIS", "ENABLE=on;ADDRESS=redis://hunter2:1;KEY=t", 0, "must be HOST:PORT"),
        ("REDIS", "ENABLE=on;ADDRESS=a;KEY=t", 1, "writes a stream"),
        ("POSTGRES", "ENABLE=on;CONNECTION_STRING=password='hunter2", 0, "not a valid"),
        ("POSTGRES", "ENABLE=on;CONNECTION_STRING=password=a hunter2=b", 0, "may contain only"),
    ];
    for (kind, options, count, expected) in cases {
        let Translation { targets, warnings } = translated(kind, "_A", options);
        assert_eq!((targets.len(), warnings.len()), (count, 1), "{options}");
        assert!(warnings[0].contains(expected) && !warnings[0].contains("hunter2"), "{warnings:?}");
    }
}

#[test]
fn a_disabled_target_is_skipped() {
    let Translation { targets, warnings } = translated("WEBHOOK", "", "ENABLE=off;ENDPOINT=e");
    assert!(targets.is_empty() && warnings.is_empty());
}
