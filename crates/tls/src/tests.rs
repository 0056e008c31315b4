//! Connections between a [`ServerStream`] and a rustls client, in memory.

use crate::ServerStream;
use crate::provider::provider_of;
use ashlar_crypto::AesLibrary::{self, AwsLc, Ring};
use rustls::CipherSuite::{
    self, TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 as TLS_1_2, TLS13_AES_128_GCM_SHA256 as AES_128,
    TLS13_AES_256_GCM_SHA384 as AES_256, TLS13_CHACHA20_POLY1305_SHA256 as CHACHA,
};
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::PrivateKeyDer;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::io::InspectReader;

const MIB: usize = 1 << 20;
const SOCKET_BYTES: usize = 2 * MIB;

struct Pair {
    client: TlsStream<DuplexStream>,
    server: ServerStream,
    buffers: Arc<Semaphore>,
    server_reads: Arc<AtomicUsize>,
}

/// `None` is the unchanged provider of rustls.
fn provider(library: Option<AesLibrary>) -> Arc<CryptoProvider> {
    library.map_or_else(|| Arc::new(default_provider()), provider_of)
}

async fn connect(
    libraries: [Option<AesLibrary>; 2],
    offered: &[CipherSuite],
    buffers: usize,
) -> Pair {
    let [mut of_client, of_server] = libraries.map(provider);
    let suites = &mut Arc::make_mut(&mut of_client).cipher_suites;
    suites.retain(|suite| offered.contains(&suite.suite()));
    suites.sort_by_key(|suite| offered.iter().position(|&name| name == suite.suite()));
    let version = suites[0].version();
    let made = rcgen::generate_simple_self_signed(vec!["localhost".into()]).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(made.cert.der().clone()).unwrap();
    let client = ClientConfig::builder_with_provider(of_client)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let server = ServerConfig::builder_with_provider(of_server)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![made.cert.der().clone()], key)
        .unwrap();

    let (near, far) = tokio::io::duplex(SOCKET_BYTES);
    let (buffers, server_reads) =
        (Arc::new(Semaphore::new(buffers)), Arc::new(AtomicUsize::new(0)));
    let reads = server_reads.clone();
    let far = InspectReader::new(far, move |_: &[u8]| {
        reads.fetch_add(1, Relaxed);
    });
    let (client, server) = futures::join!(
        TlsConnector::from(Arc::new(client)).connect("localhost".try_into().unwrap(), near),
        ServerStream::accept(Box::new(far), Arc::new(server), buffers.clone()),
    );
    Pair { client: client.unwrap(), server: server.unwrap(), buffers, server_reads }
}

async fn transfer(
    mut from: impl AsyncWrite + Unpin,
    mut to: impl AsyncRead + Unpin,
    length: usize,
) {
    let sent: Vec<u8> = (0..=250).cycle().take(length).collect();
    from.write_all(&sent).await.unwrap();
    from.flush().await.unwrap();
    let mut received = vec![0; length];
    to.read_exact(&mut received).await.unwrap();
    assert!(received == sent);
}

#[tokio::test]
async fn each_library_interoperates_with_rustls_across_key_updates() {
    for libraries in
        [[None, Some(Ring)], [Some(Ring), None], [None, Some(AwsLc)], [Some(AwsLc), None]]
    {
        for suite in [AES_128, AES_256, CHACHA, TLS_1_2] {
            let Pair { mut client, mut server, .. } = connect(libraries, &[suite], 1).await;
            for length in [1, 16_384, 100_001] {
                transfer(&mut client, &mut server, length).await;
                transfer(&mut server, &mut client, length).await;
                if suite != TLS_1_2 {
                    client.get_mut().1.refresh_traffic_keys().unwrap();
                }
            }
            server.shutdown().await.unwrap();
            assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
        }
    }
}

#[test]
fn two_suites_are_replaced_and_keep_their_record_limits() {
    for library in [AwsLc, Ring] {
        let mut replaced = Vec::new();
        for stock in default_provider().cipher_suites.iter().filter_map(|suite| suite.tls13()) {
            let suites = provider_of(library).cipher_suites.clone();
            let ours = suites.iter().find(|suite| suite.suite() == stock.common.suite);
            let ours = ours.unwrap().tls13().unwrap();
            assert_eq!(stock.common.confidentiality_limit, ours.common.confidentiality_limit);
            if !std::ptr::eq(stock, ours) {
                replaced.push(ours.common.suite);
            }
        }
        assert_eq!(replaced, [AES_256, AES_128]);
    }
}

#[tokio::test]
async fn a_record_without_a_valid_tag_is_rejected() {
    for library in [AwsLc, Ring] {
        for length in [1, 16, 200] {
            let mut pair = connect([None, Some(library)], &[AES_128], 1).await;
            let record = [vec![23, 3, 3, 0, length], vec![23; usize::from(length)]].concat();
            pair.client.get_mut().0.write_all(&record).await.unwrap();
            let error = pair.server.read_u8().await.unwrap_err();
            assert_eq!(error.downcast::<rustls::Error>().unwrap(), rustls::Error::DecryptError);
        }
    }
}

#[tokio::test]
async fn aes_128_is_preferred_unless_the_client_avoids_it() {
    for (offered, expected) in [
        (&[AES_256, CHACHA, AES_128][..], AES_128),
        (&[CHACHA, AES_256, AES_128], CHACHA),
        (&[AES_256, CHACHA], AES_256),
    ] {
        let pair = connect([Some(AwsLc); 2], offered, 1).await;
        assert_eq!(pair.server.state().negotiated_cipher_suite().unwrap().suite(), expected);
    }
}

#[tokio::test]
async fn a_large_buffer_reads_eight_records_at_once() {
    for (buffers, expected) in [(0, 64..=256), (1, 8..=9)] {
        let mut pair = connect([Some(AwsLc); 2], &[AES_128], buffers).await;
        pair.server_reads.store(0, Relaxed);
        transfer(&mut pair.client, &mut pair.server, MIB).await;
        let reads = pair.server_reads.load(Relaxed);
        assert!(expected.contains(&reads), "{reads} reads");
        assert_eq!(pair.buffers.available_permits(), buffers);
    }
}

#[tokio::test]
async fn a_large_send_buffer_holds_its_permit_until_it_is_sent() {
    for (buffers, expected) in [(0, 64 << 10), (1, 272 << 10)] {
        let mut pair = connect([Some(AwsLc); 2], &[AES_128], buffers).await;
        let mut bytes = vec![7; SOCKET_BYTES];
        assert_eq!(pair.server.write(&bytes).await.unwrap(), expected);
        assert_eq!(pair.buffers.available_permits(), buffers);

        // With the overhead of the records, this exceeds the socket's buffer.
        pair.server.write_all(&bytes[expected..]).await.unwrap();
        assert_eq!(pair.buffers.available_permits(), 0);
        futures::try_join!(pair.server.flush(), pair.client.read_exact(&mut bytes)).unwrap();
        assert_eq!(pair.buffers.available_permits(), buffers);
    }
}
