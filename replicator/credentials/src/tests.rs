#![allow(clippy::unwrap_used)]
use super::*;
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use types::{ClusterId, NodeId};

fn cluster(number: u8) -> ClusterId {
    format!("00000000-0000-4000-8000-0000000000{number:02}").parse().unwrap()
}

fn credentials(pem: &str) -> Credentials {
    Credentials::fixed(TlsIdentity::parse(pem).unwrap())
}

#[test]
fn a_certificate_names_one_subject_of_one_cluster() {
    for subject in [Subject::Node(NodeId(12)), Subject::Controller, Subject::Administrator] {
        let names = subject.names(cluster(1));
        assert_eq!(Subject::named(names.iter().map(String::as_str)), Some((cluster(1), subject)));
    }
    let id = cluster(1);
    for name in [
        format!("node.{id}.holdfast.internal"),
        format!("node-0.{id}.holdfast.internal"),
        format!("node-07.{id}.holdfast.internal"),
        format!("node-+7.{id}.holdfast.internal"),
        format!("node-7.{id}.holdfast.internal.example.com"),
        format!("node-7.{id}xholdfast.internal"),
        "node-7.holdfast.internal".to_owned(),
        "controller".to_owned(),
    ] {
        assert_eq!(Subject::named([name.as_str()]), None, "{name}");
    }
}

#[tokio::test]
async fn handshake_authenticates_both_sides() {
    let id = cluster(1);
    let ca = CertificateAuthority::new(cluster(1)).unwrap();
    // Round-trip through PEM, as the Kubernetes controller does.
    let ca = CertificateAuthority::from_pem(&ca.to_pem()).unwrap();
    let server = credentials(&ca.issue(id, Subject::Node(NodeId(2))).unwrap());
    let request = Request::new(id, Subject::Node(NodeId(1))).unwrap();
    assert_eq!(Request::subject(&request.pem), Some((id, Subject::Node(NodeId(1)))));
    let signed = ca.sign(id, Subject::Node(NodeId(1)), &request.pem).unwrap();
    let client = credentials(&request.credentials(&signed));

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let serving = tokio::spawn(async move {
        let mut seen = Vec::new();
        for _ in 0..6 {
            let (stream, _) = listener.accept().await.unwrap();
            match accept(&server, stream).await {
                Ok((mut stream, Peer { subject, .. })) => {
                    seen.push(Some(subject));
                    let _ = stream.write_all(b"hello").await;
                }
                Err(_) => seen.push(None),
            }
        }
        seen
    });
    for node in [Some(NodeId(2)), None] {
        let mut stream = connect(Some(&client), address, node).await.unwrap();
        let mut received = [0; 5];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
    }
    // The client expects a different node than the one that listens.
    assert!(connect(Some(&client), address, Some(NodeId(3))).await.is_err());
    // First another CA for the same cluster, then the same CA for another cluster.
    let foreign =
        CertificateAuthority::new(id).unwrap().issue(id, Subject::Node(NodeId(1))).unwrap();
    assert!(connect(Some(&credentials(&foreign)), address, None).await.is_err());
    let other = ca.issue(cluster(2), Subject::Node(NodeId(1))).unwrap();
    assert!(connect(Some(&credentials(&other)), address, None).await.is_err());
    // Plain text.
    let mut plain = connect(None, address, None).await.unwrap();
    let _ = plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
    let mut received = Vec::new();
    let _ = plain.read_to_end(&mut received).await;
    assert!(!received.windows(5).any(|five| five == b"hello"));
    let known = Some(Subject::Node(NodeId(1)));
    assert_eq!(serving.await.unwrap(), [known, known, None, None, None, None]);
}

#[tokio::test(start_paused = true)]
async fn changed_file_is_reloaded_unless_it_is_invalid() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("credentials.pem");
    assert!(matches!(Credentials::follow(&path), Err(Error::Read { .. })));
    let ca = CertificateAuthority::new(cluster(1)).unwrap();
    let write = |subject| {
        std::fs::write(&path, ca.issue(cluster(1), subject).unwrap()).unwrap();
    };
    write(Subject::Node(NodeId(1)));
    let credentials = Credentials::follow(&path).unwrap();
    let becomes = async |expected: Subject| {
        while credentials.current().unwrap().subject != expected {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    write(Subject::Node(NodeId(2)));
    becomes(Subject::Node(NodeId(2))).await;
    std::fs::write(&path, "-----BEGIN CERTIFICATE-----").unwrap();
    tokio::time::sleep(Duration::from_secs(60)).await;
    assert_eq!(credentials.current().unwrap().subject, Subject::Node(NodeId(2)));
    write(Subject::Controller);
    becomes(Subject::Controller).await;
}

const HOUR: Duration = Duration::from_secs(3600);
const ONE: Subject = Subject::Node(NodeId(1));

/// Connects `client` to `server`. Returns the subject that the server sees if the handshake
/// succeeds.
async fn meet(client: Option<&Credentials>, server: &Credentials) -> Option<Subject> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let calling = async {
        let mut stream = connect(client, listener.local_addr()?, None).await?;
        stream.write_all(b"hello").await.map(|()| stream)
    };
    let called = async { accept(server, listener.accept().await?.0).await };
    let (calling, called) = tokio::join!(calling, called);
    calling.and(called).ok().map(|(_, peer)| peer.subject)
}

#[tokio::test]
async fn adjacent_stages_of_a_ca_rotation_can_connect() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("credentials.pem");
    let [old, new] = [(); 2].map(|()| CertificateAuthority::new(cluster(1)).unwrap());
    let now = || Credentials::fixed(file::read(&path).unwrap());
    let install = |by: &CertificateAuthority| {
        file::install(&path, &by.issue(cluster(1), ONE).unwrap()).unwrap()
    };
    install(&old);
    let before = now();
    install(&new);
    install(&new);
    let running = Credentials::follow(&path).unwrap();
    running.finish_ca_rotation(old.fingerprint()).await.unwrap();
    let during = now();
    running.finish_ca_rotation(new.fingerprint()).await.unwrap();
    assert!(!running.is_rotating_ca());
    let stages = [before, during, now()];
    for (from, client) in stages.iter().enumerate() {
        for (to, server) in stages.iter().enumerate() {
            let met = meet(Some(client), server).await;
            assert_eq!(met, (from.abs_diff(to) < 2).then_some(ONE), "{from} to {to}");
        }
    }
}

#[test]
fn certificate_is_due_after_two_days_and_tolerates_clock_skew() {
    let pem = CertificateAuthority::new(cluster(1)).unwrap().issue(cluster(1), ONE).unwrap();
    let identity = TlsIdentity::parse(&pem).unwrap();
    let two_days_ago = SystemTime::now() - 48 * HOUR;
    for (hours, valid, due) in [
        (-25, false, true),
        (-23, true, false),
        (47, true, false),
        (49, true, true),
        (335, true, true),
        (337, false, true),
    ] {
        let at = two_days_ago + 48_u32.saturating_add_signed(hours) * HOUR;
        assert_eq!((identity.is_valid(at), identity.is_due(at)), (valid, due), "after {hours} h");
    }
}

async fn served(directory: &std::path::Path) -> Registrar {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let registrar = Registrar::at(directory);
    let address = listener.local_addr().unwrap();
    registrar.init(&Settings { cluster: cluster(1), address, lifetime_seconds: 86_400 }).unwrap();
    tokio::spawn(service::serve(registrar.clone(), listener));
    registrar
}

#[tokio::test]
async fn token_works_once_before_expiry_and_only_for_its_subject() {
    let directory = tempfile::tempdir().unwrap();
    let [home, elsewhere, a, b, c] =
        ["home", "elsewhere", "a", "b", "c"].map(|name| directory.path().join(name));
    let registrar = served(&home).await;
    let refused = |result| matches!(result, Err(Error::Refused(_)));

    let token = registrar.token(ONE, HOUR).unwrap();
    let address = served(&elsewhere).await.settings().unwrap().address;
    let astray = enrolment::join(&Token { address, ..token.clone() }, &a).await;
    assert!(
        matches!(astray, Err(Error::Unreachable(_))),
        "the secret is not sent to another service"
    );
    let (first, second) = tokio::join!(enrolment::join(&token, &a), enrolment::join(&token, &b));
    assert!(refused(first) != refused(second) && a.exists() != b.exists());
    let joined = if a.exists() { a } else { b };
    assert!(refused(enrolment::join(&token, &joined).await));
    enrolment::refresh(&joined).await.unwrap();

    assert!(refused(enrolment::join(&registrar.token(ONE, Duration::ZERO).unwrap(), &c).await));
    let raised = Token {
        subject: Subject::Administrator,
        ..registrar.token(Subject::Observer, HOUR).unwrap()
    };
    assert!(refused(enrolment::join(&raised, &c).await) && !c.exists());

    assert_eq!(registrar.revoke(ONE).unwrap(), 2);
    assert!(refused(enrolment::refresh(&joined).await));
}

#[tokio::test]
async fn credentials_are_replaced_after_expiry_or_loss_of_the_ca() {
    let directory = tempfile::tempdir().unwrap();
    let [home, recreated, path] =
        ["home", "recreated", "node.pem"].map(|name| directory.path().join(name));
    let registrar = served(&home).await;
    enrolment::join(&registrar.token(ONE, HOUR).unwrap(), &path).await.unwrap();
    let expired = registrar.ca().unwrap().with_lifetime(Duration::ZERO).issue(cluster(1), ONE);
    file::install(&path, &expired.unwrap()).unwrap();
    enrolment::refresh(&path).await.unwrap();
    let renewed = file::read(&path).unwrap();
    assert!(renewed.is_valid(SystemTime::now()));

    std::fs::remove_dir_all(home).unwrap();
    enrolment::refresh(&path).await.unwrap_err();
    enrolment::join(&served(&recreated).await.token(ONE, HOUR).unwrap(), &path).await.unwrap();
    let joined = file::read(&path).unwrap();
    assert_ne!(joined.ca(), renewed.ca());
    assert!(meet(Some(&Credentials::fixed(renewed)), &Credentials::fixed(joined)).await.is_some());
}

fn administrator(ca: &CertificateAuthority, name: &str) -> TlsIdentity {
    let terms = Terms { name: Some(name.to_owned()), lifetime: Some(HOUR) };
    TlsIdentity::parse(&ca.issue_with(cluster(1), Subject::Administrator, &terms).unwrap()).unwrap()
}

#[test]
fn a_certificate_carries_any_name_as_one_bounded_line() {
    let ca = CertificateAuthority::new(cluster(1)).unwrap();
    let carried = |name: &str| administrator(&ca, name).name.unwrap();
    for name in ["https://sso.example/#zoë@example.com", "system:admin", &"n".repeat(253)] {
        assert_eq!(carried(name), name);
    }
    assert_eq!(carried("two\nlines"), r"two\nlines");
    let long = carried(&"€".repeat(200));
    assert!(long.len() <= 253);
    assert_ne!(long, carried(&"€".repeat(201)));
    assert!(administrator(&ca, "ada").expires_at() <= SystemTime::now() + HOUR);
}

#[test]
fn a_mandate_proves_one_statement_of_a_user_of_this_cluster() {
    let ca = CertificateAuthority::new(cluster(1)).unwrap();
    let leader = TlsIdentity::parse(&ca.issue(cluster(1), ONE).unwrap()).unwrap();
    let signed = mandate::sign(&administrator(&ca, "ada"), "adopt 1").unwrap();
    assert_eq!(mandate::verify(&leader, "adopt 1", &signed).unwrap().name.unwrap(), "ada");
    assert_eq!(mandate::verify(&leader, "adopt 2", &signed), None);

    let other_ca = CertificateAuthority::new(cluster(1)).unwrap();
    let foreign = mandate::sign(&administrator(&other_ca, "ada"), "adopt 1").unwrap();
    let (certificate, _) = signed.split_once('.').unwrap();
    let (_, other_signature) = foreign.split_once('.').unwrap();
    for invalid in [&foreign, &format!("{certificate}.{other_signature}"), "", ".", "€.0"] {
        assert_eq!(mandate::verify(&leader, "adopt 1", invalid), None);
    }
}

#[tokio::test]
async fn a_removed_node_is_not_accepted_as_a_server() {
    let ca = CertificateAuthority::new(cluster(1)).unwrap();
    let client = credentials(&ca.issue(cluster(1), ONE).unwrap());
    let server = credentials(&ca.issue(cluster(1), Subject::Node(NodeId(2))).unwrap());
    for (removed, expected) in [(2, None), (3, Some(ONE))] {
        client.removed_nodes().replace([NodeId(removed)].into());
        assert_eq!(meet(Some(&client), &server).await, expected);
    }
}
