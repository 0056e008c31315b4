//! Joining a cluster: the service that admits nodes by one-time tokens, and its client.
//!
//! Only the operator knows a token's secret. The root stores its hash, and removes it when the
//! token is used. Tokens expire by cluster time, not by one machine's clock. The joining node
//! generates its own key and sends only a signing request, so that key never leaves it.

use crate::config::{NodeConfig, is_loopback};
use crate::identity::{Identity, NodeDir, RootKey};
use anyhow::{Context, Result, bail};
use ashlar_client::{Client, Failure};
use ashlar_control::worker::cluster_time::TimeNow;
use ashlar_host::Host;
use ashlar_types::{ApplyVersions, ClusterId, ClusterMap, Node, NodeId, Role, RootOp, RootOutcome};
use ashlar_wire::proto::membership_client::MembershipClient;
use ashlar_wire::proto::membership_server::Membership;
use ashlar_wire::proto::{IssueTokenReply, IssueTokenRequest, JoinReply, JoinRequest};
use ashlar_wire::{Class, Credentials, Dialer, JoinToken, Security, signing_request};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Request, Response, Status};

/// The longest that a token may be valid.
const TOKEN_SECONDS_MAX: u64 = 7 * 24 * 3600;
/// How long a join may take.
const JOIN_PATIENCE: Duration = Duration::from_secs(15);
/// The longest text that a joining node may give for a name, zone or address.
const TEXT_BYTES_MAX: usize = 255;

/// Request header of a joining node that will encrypt the keys that it receives. It prevents mistakes, and proves nothing.
const EXTERNAL_KEY_HEADER: &str = "ashlar-external-key";
pub(crate) const NEEDS_EXTERNAL_KEY: &str =
    "this cluster encrypts its keys on disk: give the new node --master-key-file or --vault-key";

/// Admits nodes. Runs on every node; only one that has the authority's key can sign.
#[derive(Clone)]
pub struct MembershipService {
    pub(crate) host: Host,
    pub(crate) client: Client,
    pub(crate) cluster: ClusterId,
    pub(crate) authority: super::certificates::SharedAuthority,
    pub(crate) tls: bool,
    pub(crate) has_external_key: bool,
    pub(crate) root_key: RootKey,
    pub(crate) region: String,
}

impl std::fmt::Debug for MembershipService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MembershipService")
    }
}

#[tonic::async_trait]
impl Membership for MembershipService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        if self.has_external_key && !request.metadata().contains_key(EXTERNAL_KEY_HEADER) {
            return Err(Status::failed_precondition(NEEDS_EXTERNAL_KEY));
        }
        let request = request.into_inner();
        let token = JoinToken::parse(&request.token)
            .map_err(|error| Status::unauthenticated(error.to_string()))?;
        for text in [&request.name, &request.zone, &request.address] {
            if text.is_empty() || text.len() > TEXT_BYTES_MAX {
                return Err(Status::invalid_argument(
                    "the node's name, zone and address must each have 1 to 255 bytes",
                ));
            }
        }
        let roles = parse_roles(&request.roles).map_err(Status::invalid_argument)?;
        if self.tls && self.authority.load().is_none() {
            return Err(Status::failed_precondition(
                "this member has no certificate authority key (tls/ca.key): join through a metadata node",
            ));
        }
        if roles.contains(&Role::Meta) || roles.contains(&Role::Gateway) {
            self.check_release(&request).await?;
        }
        let can_renew = request.root_version >= ashlar_types::SETTINGS_VERSIONS.root;
        // This can fail, so it precedes the use of the token.
        let seeds = self.members().await?;
        let op = RootOp::Join {
            token: token.hash(),
            // The root checks the expiry against cluster time.
            now_ms: 0,
            name: request.name,
            zone: request.zone,
            address: request.address,
            roles,
        };
        let node = match self.client.root(op).await {
            Ok(RootOutcome::Joined(node)) => node,
            Err(Failure::Root(refusal)) => {
                return Err(Status::unauthenticated(refusal.to_string()));
            }
            Ok(other) => {
                return Err(Status::internal(format!(
                    "unexpected response from the metadata leader: {other:?}"
                )));
            }
            Err(failure) => return Err(Status::unavailable(failure.to_string())),
        };
        self.welcome(node, seeds, &request.csr_pem, can_renew).map(Response::new)
    }

    async fn issue_token(
        &self,
        request: Request<IssueTokenRequest>,
    ) -> Result<Response<IssueTokenReply>, Status> {
        let seconds = request.into_inner().valid_seconds.clamp(1, TOKEN_SECONDS_MAX);
        let fingerprint = match self.authority.load_full() {
            Some(authority) => {
                authority.fingerprint().map_err(|error| Status::internal(error.to_string()))?
            }
            None if self.tls => {
                return Err(Status::failed_precondition(
                    "this member has no certificate authority key (tls/ca.key): request the token from a metadata node",
                ));
            }
            None => [0; 32],
        };
        let mut secret = [0; 16];
        self.host.random.fill(&mut secret);
        let token = JoinToken { secret, fingerprint };
        let time = TimeNow::ask(&self.client).await;
        let time = time.map_err(|failure| Status::unavailable(failure.to_string()))?;
        if !time.is_known() {
            return Err(Status::unavailable(
                "the cluster is still starting: retry when a majority of its initial members are running",
            ));
        }
        let expires_ms = time.after(Duration::from_secs(seconds));
        match self.client.root(RootOp::IssueToken { hash: token.hash(), expires_ms }).await {
            Ok(RootOutcome::Applied(_)) => {
                Ok(Response::new(IssueTokenReply { token: token.reveal() }))
            }
            Ok(other) => Err(Status::internal(format!(
                "unexpected response from the metadata leader: {other:?}"
            ))),
            Err(failure) => Err(Status::unavailable(failure.to_string())),
        }
    }
}

impl MembershipService {
    /// A node that lacks the cluster's apply versions could not open a replica or serve every
    /// object.
    async fn check_release(&self, request: &JoinRequest) -> Result<(), Status> {
        let first = ApplyVersions::FIRST;
        let known = ApplyVersions {
            root: request.root_version.max(first.root),
            ranges: request.ranges_version.max(first.ranges),
        };
        let used = self.client.apply_versions().await;
        let used = used.map_err(|failure| {
            Status::unavailable(format!(
                "cannot determine the cluster's metadata versions ({failure}): if an upgrade is in progress, join after it has finished"
            ))
        })?;
        if known.include(&used) {
            return Ok(());
        }
        Err(Status::failed_precondition(format!(
            "the cluster uses {used}, but the new node supports only {known}: install the release that the members run"
        )))
    }

    /// The members' addresses. This node may have just started and have no map yet, and a node that
    /// joins with an empty list could never find the cluster.
    async fn members(&self) -> Result<Vec<String>, Status> {
        let mut map = self.client.map();
        if map.nodes.is_empty() {
            let asked = self.client.map_now().await;
            map = Arc::new(asked.map_err(|failure| Status::unavailable(failure.to_string()))?);
        }
        addresses_in(&map)
    }

    fn welcome(
        &self,
        node: NodeId,
        seeds: Vec<String>,
        csr_pem: &str,
        can_renew: bool,
    ) -> Result<JoinReply, Status> {
        let mut reply = JoinReply {
            cluster: self.cluster.0.to_be_bytes().to_vec().into(),
            node: node.0,
            seeds,
            root_access_key: self.root_key.access_key.clone(),
            root_secret_key: self.root_key.secret_key.clone(),
            region: self.region.clone(),
            ..JoinReply::default()
        };
        if let Some(authority) = self.authority.load_full().filter(|_| self.tls) {
            let mut signed = authority.sign(csr_pem, &node.to_string());
            if can_renew {
                signed = signed
                    .and_then(|pem| Ok(authority.renew(&pem, ashlar_wire::certificate_time())?.0));
            }
            reply.certificate_pem =
                signed.map_err(|error| Status::invalid_argument(error.to_string()))?;
            authority.certificate_pem().clone_into(&mut reply.ca_pem);
        }
        Ok(reply)
    }
}

fn parse_roles(texts: &[String]) -> Result<Vec<Role>, String> {
    let role = |text: &String| match text.as_str() {
        "meta" => Ok(Role::Meta),
        "data" => Ok(Role::Data),
        "gateway" => Ok(Role::Gateway),
        other => Err(format!("unknown role '{other}': use meta, data or gateway")),
    };
    texts.iter().map(role).collect()
}

fn role_text(role: Role) -> String {
    match role {
        Role::Meta => "meta",
        Role::Data => "data",
        Role::Gateway => "gateway",
    }
    .to_owned()
}

/// The members' addresses for a new node. Fails on a wildcard address, which would lead the new
/// node to its own machine.
fn addresses_in(map: &ClusterMap) -> Result<Vec<String>, Status> {
    if let Some(Node { id, address, .. }) = map.nodes.values().find(|node| is_any(&node.address)) {
        return Err(Status::failed_precondition(format!(
            "{id} advertises {address}, which other machines cannot reach: restart it with --advertise HOST:PORT"
        )));
    }
    Ok(map.nodes.values().map(|member| member.address.clone()).collect())
}

/// Whether the address is a wildcard.
fn is_any(address: &str) -> bool {
    ["0.0.0.0:", "[::]:"].iter().any(|any| address.starts_with(any))
}

/// Refuses an address that other nodes cannot reach, because they would depend on an unreachable
/// member. `seed` is the address of the admitting member.
fn check_address(address: &str, seed: &str) -> Result<()> {
    if is_any(address) {
        bail!(
            "other nodes cannot connect to {address}: specify this node's address with --advertise HOST:PORT"
        );
    }
    if is_loopback(address) && !is_loopback(seed) {
        bail!(
            "the member at {seed} may be unable to reach the loopback address {address}: specify a reachable one with --internal-listen HOST:PORT"
        );
    }
    Ok(())
}

/// The result of a join.
pub(crate) struct Joined {
    pub(crate) identity: Identity,
    pub(crate) seeds: Vec<String>,
}

/// Asks a member to admit this node, and stores the credentials that it returns.
pub(crate) async fn join(
    host: &Host,
    config: &NodeConfig,
    dir: &NodeDir,
    address: &str,
) -> Result<Joined> {
    let wish = config.join.as_ref();
    let wish = wish.context(
        "specify a member and a token file, on the command line or under [join] in the configuration",
    )?;
    check_address(address, &wish.seed)?;
    let text = crate::config::secrets::read(&*host.disk, &wish.token_file)
        .context("cannot read the join token")?;
    join_with(host, config, dir, address, &wish.seed, &JoinToken::parse(&text)?).await
}

/// Joins through the member at `seed`.
pub(crate) async fn join_with(
    host: &Host,
    config: &NodeConfig,
    dir: &NodeDir,
    address: &str,
    seed: &str,
    token: &JoinToken,
) -> Result<Joined> {
    let dialer = if config.internal.tls {
        Dialer::with_tls(host.clone(), Some(Security::joining(token.fingerprint)?))
    } else {
        Dialer::new(host.clone(), &Security::Plain)
    };
    // Only with TLS: the length depends on randomness outside the host, which would make
    // simulations nondeterministic.
    let (key, csr_pem) = config.internal.tls.then(signing_request).transpose()?.unzip();
    let request = JoinRequest {
        token: token.reveal(),
        csr_pem: csr_pem.unwrap_or_default(),
        name: config.name(),
        zone: config.zone.clone(),
        address: address.to_owned(),
        roles: config.roles.iter().copied().map(role_text).collect(),
        root_version: config.meta.versions.known.root,
        ranges_version: config.meta.versions.known.ranges,
    };
    let mut request = Request::new(request);
    if config.meta.master_key.is_unlocked() {
        request.metadata_mut().insert(EXTERNAL_KEY_HEADER, 1_u16.into());
    }
    let mut member = MembershipClient::new(dialer.channel(seed, Class::Metadata));
    let reply = host.clock.timeout(JOIN_PATIENCE, member.join(request)).await;
    let reply = match reply {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => {
            bail!("cannot join through the member at {seed}: {}", status.message())
        }
        Err(_) => bail!(
            "the member at {seed} did not respond: check the address and that the node is running; the token may have been used, so request a new one"
        ),
    };
    let cluster: [u8; 16] =
        reply.cluster.as_ref().try_into().context("the member's response has no cluster ID")?;
    if let Some(key) = key {
        let (authority_pem, certificate_pem) = (reply.ca_pem, reply.certificate_pem);
        dir.set_credentials(&Credentials { authority_pem, certificate_pem, key })?;
    }
    dir.set_root_key(&RootKey {
        access_key: reply.root_access_key,
        secret_key: reply.root_secret_key,
    })?;
    let identity = Identity::new(ClusterId(u128::from_be_bytes(cluster)), NodeId(reply.node));
    Ok(Joined { identity, seeds: reply.seeds })
}

/// The result of [`enlist`].
#[derive(Debug)]
pub struct Enlisted {
    /// The node's identity.
    pub identity: Identity,
    /// Whether this call made it a member.
    pub is_new: bool,
}

/// Joins a node to a cluster without starting it. An existing member is left unchanged.
pub async fn enlist(host: &Host, config: &NodeConfig) -> Result<Enlisted> {
    // The node may be running and hold the lock.
    if let Some(identity) = member_in(&NodeDir::beside(host, &config.dir))? {
        return Ok(Enlisted { identity, is_new: false });
    }
    super::new_node::check(host, config)?;
    let address = config.address();
    let config = &mut config.clone();
    crate::external_key::unlock(host, config).await?;
    let dir = NodeDir::open(host, &config.dir)?.with_keys_of(config);
    if let Some(identity) = member_in(&dir)? {
        return Ok(Enlisted { identity, is_new: false });
    }
    let joined = join(host, config, &dir, &address).await?;
    dir.set_seeds(&joined.seeds)?;
    dir.set_address(&address)?;
    // The identity comes last, because it marks the join as complete.
    dir.set_identity(&joined.identity)?;
    Ok(Enlisted { identity: joined.identity, is_new: true })
}

/// The identity in a node directory, if any.
fn member_in(dir: &NodeDir) -> Result<Option<Identity>> {
    if let Some(own) = dir.founding()? {
        bail!(
            "this node has already created cluster {}: to join another cluster, use empty directories",
            own.cluster
        );
    }
    dir.identity()
}

/// Asks the member whose directory this is for a token.
pub async fn issue_token(
    host: &Host,
    address: &str,
    security: &Security,
    valid: Duration,
) -> Result<String> {
    let dialer = Dialer::new(host.clone(), security);
    let mut member = MembershipClient::new(dialer.channel(address, Class::Metadata));
    let call = member.issue_token(IssueTokenRequest { valid_seconds: valid.as_secs() });
    match host.clock.timeout(JOIN_PATIENCE, call).await {
        Ok(Ok(reply)) => Ok(reply.into_inner().token),
        Ok(Err(status)) => {
            bail!("cannot get a token from the member at {address}: {}", status.message())
        }
        Err(_) => bail!("the member at {address} did not respond: check that it is running"),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use ashlar_client::ClientConfig;
    use ashlar_host::{MemoryNetwork, TaskKind};
    use ashlar_types::{
        Applied, Epoch, RootAnswer, RootCommand, RootQuery, Versioned, decode, encode,
    };
    use ashlar_wire::proto::metadata_reply::Result as Answer;
    use ashlar_wire::proto::metadata_server::{Metadata, MetadataServer};
    use ashlar_wire::proto::{
        CutPart, CutStep, HandOverReply, HandOverRequest, LeadersReply, LeadersRequest,
        MetadataReply, MetadataRequest, VerifyReply, VerifyRequest, VersionsReply, VersionsRequest,
    };
    use std::collections::BTreeMap;
    use std::sync::Mutex;
    use tonic::Streaming;

    /// The delay of the map. All other requests are answered at once.
    const LATE: Duration = Duration::from_millis(100);
    /// The last recorded cluster time: in 1970, far from the real clock.
    const TOLD_MS: u64 = 1_000_000_000;
    /// The time that has passed since.
    const GONE_MS: u64 = 40_000;

    /// The commands that the root received.
    type Told = Arc<Mutex<Vec<RootOp>>>;

    /// A mock of the root.
    struct SlowMap {
        host: Host,
        map: ClusterMap,
        told: Told,
    }

    type Rpc<T> = Result<Response<T>, Status>;

    fn body<T: Versioned>(value: &T) -> Rpc<MetadataReply> {
        let result = Some(Answer::Body(encode(value).into()));
        Ok(Response::new(MetadataReply { result, ..MetadataReply::default() }))
    }

    fn unasked<T>() -> Rpc<T> {
        Err(Status::unimplemented("nobody asks for that here"))
    }

    #[tonic::async_trait]
    impl Metadata for SlowMap {
        type CutStream = futures::stream::Empty<Result<CutPart, Status>>;

        async fn execute(&self, request: Request<MetadataRequest>) -> Rpc<MetadataReply> {
            let command = decode::<RootCommand>(&request.into_inner().body);
            let op = command.expect("a command for the root").op;
            let outcome = match &op {
                RootOp::Join { .. } => RootOutcome::Joined(NodeId(9)),
                _ => RootOutcome::Applied(Applied::Done),
            };
            self.told.lock().expect("nobody panics with it").push(op);
            body(&outcome)
        }

        async fn query(&self, request: Request<MetadataRequest>) -> Rpc<MetadataReply> {
            match decode::<RootQuery>(&request.into_inner().body).expect("a question for the root")
            {
                RootQuery::Map { .. } => {
                    self.host.clock.sleep(LATE).await;
                    body(&RootAnswer::Map(Some(Box::new(self.map.clone()))))
                }
                RootQuery::ApplyVersions => body(&RootAnswer::ApplyVersions(ApplyVersions::FIRST)),
                RootQuery::Time => body(&RootAnswer::Time(TOLD_MS)),
                _ => unasked(),
            }
        }

        async fn versions(&self, _: Request<VersionsRequest>) -> Rpc<VersionsReply> {
            let clock_ms = TOLD_MS + GONE_MS;
            Ok(Response::new(VersionsReply { clock_ms, ..VersionsReply::default() }))
        }

        async fn verify(&self, _: Request<VerifyRequest>) -> Rpc<VerifyReply> {
            unasked()
        }

        async fn cut(&self, _: Request<Streaming<CutStep>>) -> Rpc<Self::CutStream> {
            unasked()
        }

        async fn leaders(&self, _: Request<LeadersRequest>) -> Rpc<LeadersReply> {
            unasked()
        }

        async fn hand_over(&self, _: Request<HandOverRequest>) -> Rpc<HandOverReply> {
            unasked()
        }
    }

    /// The map of a cluster of one node.
    fn map_of(address: &str) -> ClusterMap {
        let (id, address) = (NodeId(1), address.to_owned());
        let (name, zone, roles) = (String::new(), String::new(), vec![Role::Meta]);
        let node = Node { id, name, zone, address, roles, incarnation: 1 };
        let nodes = BTreeMap::from([(id, node)]);
        ClusterMap { epoch: Epoch(1), nodes, ..ClusterMap::default() }
    }

    /// A member that has just started, in a cluster of one other.
    pub(crate) async fn fresh_member(host: &Host, told: &Told) -> MembershipService {
        let address = "root".to_owned();
        let map = map_of(&address);
        let listener = host.network.listen(&address).await.expect("listens");
        let root = SlowMap { host: host.clone(), map, told: told.clone() };
        let root = MetadataServer::new(root);
        let router = tonic::service::Routes::new(root).into_axum_router();
        let serving = ashlar_wire::serve(host.clone(), listener, Security::Plain, router);
        drop(host.tasks.spawn(TaskKind::Background("the root"), Box::pin(serving)));
        let dialer = Dialer::new(host.clone(), &Security::Plain);
        let config = ClientConfig::new(vec![address], NodeId(2), 1);
        MembershipService {
            host: host.clone(),
            client: Client::start(host.clone(), dialer, config).await,
            cluster: ClusterId(1),
            authority: Arc::default(),
            tls: false,
            has_external_key: false,
            root_key: RootKey { access_key: String::new(), secret_key: String::new() },
            region: String::new(),
        }
    }

    fn request(token: String) -> Request<JoinRequest> {
        Request::new(JoinRequest {
            token,
            name: "new".to_owned(),
            zone: "zone-1".to_owned(),
            address: "new:7400".to_owned(),
            roles: vec!["data".to_owned()],
            ..JoinRequest::default()
        })
    }

    #[tokio::test(start_paused = true)]
    async fn l1_who_joins_through_a_member_that_has_just_started_is_told_where_the_others_are() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let member = fresh_member(&host, &Told::default()).await;
        let token = JoinToken { secret: [1; 16], fingerprint: [0; 32] }.reveal();
        let joined = member.join(request(token)).await.expect("it is admitted").into_inner();
        assert_eq!((joined.node, joined.seeds), (9, vec!["root".to_owned()]));
        host.shutdown.request();
    }

    /// L1: a token's lifetime must not depend on the clock of the issuing or admitting node.
    #[tokio::test(start_paused = true)]
    async fn l1_a_token_lasts_as_long_as_was_said_whatever_the_clocks_of_its_machines_say() {
        let host = Host::real().with_network(Arc::new(MemoryNetwork::new(1 << 16)));
        let told = Told::default();
        let member = fresh_member(&host, &told).await;
        let wish = Request::new(IssueTokenRequest { valid_seconds: 600 });
        let token = member.issue_token(wish).await.expect("it is issued").into_inner().token;
        member.join(request(token)).await.expect("it is admitted");
        let told = told.lock().expect("nobody panics with it").clone();
        let [RootOp::IssueToken { hash, expires_ms }, RootOp::Join { token, now_ms, .. }] =
            &told[..]
        else {
            panic!("{told:?}")
        };
        assert_eq!(hash, token);
        // The root uses the later of this and its own time.
        assert_eq!((*expires_ms, *now_ms), (TOLD_MS + GONE_MS + 600_000, 0));
        host.shutdown.request();
    }

    /// Covers the default listen address and wildcard addresses.
    #[test]
    fn l1_nobody_joins_where_no_other_machine_could_dial_him_or_he_the_members() {
        let refused = |address, seed| check_address(address, seed).is_err();
        assert!(refused("127.0.0.1:7400", "one:7400"));
        assert!(refused("0.0.0.0:7400", "one:7400") && refused("[::]:7400", "127.0.0.1:7400"));
        assert!(!refused("two:7400", "one:7400") && !refused("two:7400", "localhost:7400"));
        assert!(!refused("127.0.0.1:7402", "127.0.0.1:7400"), "both are on one machine");

        let member = |address| addresses_in(&map_of(address)).map_err(|why| why.code());
        assert_eq!(member("one:7400"), Ok(vec!["one:7400".to_owned()]));
        assert_eq!(member("0.0.0.0:7400"), Err(tonic::Code::FailedPrecondition));
    }
}
