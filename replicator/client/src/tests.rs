//! The client against an in-process fake of the Control service, over real sockets.
#![allow(clippy::unwrap_used)]

mod fake;

use super::*;
use fake::{Answer, Fake};
use std::sync::atomic::{AtomicUsize, Ordering};

fn tcp(text: &str) -> Endpoint {
    text.parse().unwrap()
}

#[test]
fn endpoint_errors_list_the_accepted_forms() {
    let accepted = [
        ("http://10.0.0.1:7420", "http://10.0.0.1:7420"),
        ("http://10.0.0.1:7420/", "http://10.0.0.1:7420"),
        ("10.0.0.1:7420", "http://10.0.0.1:7420"),
        ("[::1]:7420", "http://[::1]:7420"),
        ("10.0.0.1", "http://10.0.0.1:7420"),
        ("fd00::1", "http://[fd00::1]:7420"),
        ("unix:///run/h.sock", "unix:///run/h.sock"),
        ("unix:/run/h.sock", "unix:///run/h.sock"),
    ];
    for (text, shown) in accepted {
        assert_eq!(text.parse::<Endpoint>().unwrap().to_string(), shown, "{text}");
    }
    let long = format!("unix:///{}", "x".repeat(107));
    for text in ["", "localhost", "http://::1:1", "https://10.0.0.1:1", "unix:relative", &long] {
        let error = text.parse::<Endpoint>().unwrap_err().to_string();
        assert!(error.contains("accepted: http://IP:PORT"), "{text}: {error}");
    }
    assert!(matches!(Client::new(Vec::<String>::new()), Err(Error::NoEndpoint)));
}

#[test]
fn a_route_prefers_the_leader_then_takes_turns() {
    let a = tcp("127.0.0.1:1");
    let b = tcp("127.0.0.1:2");
    let c = tcp("127.0.0.1:3");
    let both = [a.clone(), b.clone()];

    let mut route = Route::new(Scope::Leader, &both, Some(c.clone()));
    let targets: Vec<_> = (0..4).map(|_| route.target().unwrap()).collect();
    assert_eq!(targets, [c.clone(), a.clone(), b.clone(), a.clone()]);

    let mut route = Route::new(Scope::Local, &both, Some(c.clone()));
    assert_eq!([route.target(), route.target()], [Some(a.clone()), Some(a.clone())]);

    // Two redirects are followed immediately; members that point at each other cause backoff.
    let mut route = Route::new(Scope::Leader, &both, None);
    let backoffs: Vec<_> = (0..4).map(|_| route.redirected(c.clone())).collect();
    assert_eq!(backoffs[..2], [Duration::ZERO; 2]);
    assert!(backoffs[2..].iter().all(|backoff| !backoff.is_zero()));
    assert_eq!(route.target(), Some(c));

    // The backoff grows after each endpoint was tried, and stays bounded.
    let mut route = Route::new(Scope::Leader, &both, None);
    let backoffs: Vec<_> = (0..40).map(|_| route.unavailable().as_millis()).collect();
    assert_eq!(backoffs[..6], [25, 25, 50, 50, 100, 100]);
    assert_eq!(backoffs[39], 400);
}

#[tokio::test]
async fn a_redirect_is_followed_and_remembered() {
    let leader = Fake::tcp(Answer::Volume).await;
    let follower = Fake::tcp(Answer::Redirect(leader.address())).await;
    let client = Client::new([follower.address()]).unwrap();
    for _ in 0..3 {
        assert_eq!(client.get_volume("v").await.unwrap().volume_id, "v");
    }
    assert_eq!(follower.calls.load(Ordering::Relaxed), 1);
    assert_eq!(leader.calls.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn a_dead_leader_is_forgotten() {
    let leader = Fake::tcp(Answer::Volume).await;
    let follower = Fake::tcp(Answer::Redirect(leader.address())).await;
    let client = Client::new([follower.address()]).unwrap();
    client.get_volume("v").await.unwrap();
    leader.stop().await;
    let successor = Fake::tcp(Answer::Volume).await;
    follower.set(Answer::Redirect(successor.address()));
    client.get_volume("v").await.unwrap();
    assert_eq!(successor.calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn unavailable_is_retried_until_the_deadline() {
    let server = Fake::tcp(Answer::UnavailableThen(3)).await;
    let client = Client::new([server.address()]).unwrap();
    client.get_volume("v").await.unwrap();
    assert_eq!(server.calls.load(Ordering::Relaxed), 4);

    server.set(Answer::UnavailableThen(usize::MAX));
    // Long enough for one response on a busy machine.
    let client = client.with_deadline(Duration::from_secs(2));
    let error = client.get_volume("v").await.unwrap_err();
    assert!(matches!(error, Error::Deadline { last: Some(_), .. }), "{error}");
    assert_eq!(error.code(), Code::Unavailable);
    assert!(error.to_string().contains("no leader now"), "{error}");
}

/// A snapshot id stands for one attempt.
#[tokio::test]
async fn non_idempotent_call_is_not_retried() {
    let server = Fake::tcp(Answer::Volume).await;
    for endpoint in ["127.0.0.1:1".to_owned(), server.address()] {
        let client = Client::new([endpoint]).unwrap();
        // One endpoint is unreachable, the other does not implement the call.
        let error = client.take_snapshot("v", "s", None).await.unwrap_err();
        assert!(matches!(error, Error::Status { .. }), "{error}");
    }
    let client = Client::new(["127.0.0.1:1"]).unwrap();
    let calls = AtomicUsize::new(0);
    let attempt = |_, _| {
        calls.fetch_add(1, Ordering::Relaxed);
        async { Err::<Response<()>, _>(Status::unavailable("perhaps it was done")) }
    };
    let error = client.call("Once", Scope::Once, Duration::ZERO, attempt).await.unwrap_err();
    assert_eq!((error.code(), calls.load(Ordering::Relaxed)), (Code::Unavailable, 1));
}

#[tokio::test]
async fn error_keeps_its_code_and_message() {
    let server = Fake::tcp(Answer::NotFound).await;
    let client = Client::new([server.address()]).unwrap();
    let error = client.get_volume("v").await.unwrap_err();
    assert_eq!((error.code(), error.message().as_str()), (Code::NotFound, "no volume v"));
    assert_eq!(error.to_status().code(), Code::NotFound);
    assert_eq!(server.calls.load(Ordering::Relaxed), 1);
    // Local calls do not follow redirects: FAILED_PRECONDITION is returned to the caller.
    server.set(Answer::Redirect("127.0.0.1:1".to_owned()));
    let error = client.get_attachment("v").await.unwrap_err();
    assert_eq!(error.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn silent_endpoint_is_skipped() {
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = Fake::tcp(Answer::Volume).await;
    let client = Client::new([silent.local_addr().unwrap().to_string(), server.address()]).unwrap();
    // Only the keepalive timeout ends the first attempt before the call's deadline.
    client.get_volume("v").await.unwrap();
}

#[tokio::test]
async fn unix_socket_may_appear_after_the_call_starts() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("control.sock");
    let client = Client::new([format!("unix://{}", path.display())]).unwrap();
    let waiting = tokio::spawn(async move { client.get_volume("v").await });
    tokio::task::yield_now().await;
    let _server = Fake::unix(&path, Answer::Volume).await;
    assert_eq!(waiting.await.unwrap().unwrap().volume_id, "v");
}

#[tokio::test]
async fn refused_connection_is_unavailable() {
    let client = Client::new(["127.0.0.1:1"]).unwrap().with_deadline(Duration::from_secs(2));
    assert_eq!(client.get_volume("v").await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn statistics_are_accepted_only_from_the_expected_node() {
    let first = Fake::tcp(Answer::Volume).await;
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = silent.local_addr().unwrap().to_string();
    let nodes = [(1, first.address()), (2, silent), (3, first.address()), (4, String::new())];
    let nodes = nodes.map(|(node, control_address)| api::Node {
        node,
        control_address,
        ..api::Node::default()
    });
    let answers = Client::of(Vec::new()).gather_statistics(&nodes).await;
    assert_eq!(
        answers.values().map(Result::is_ok).collect::<Vec<_>>(),
        [true, false, false, false]
    );
}

#[test]
fn a_redirect_does_not_hide_what_the_leader_waits_for() {
    let mut redirect = tonic::Status::failed_precondition("n3 leads");
    redirect.metadata_mut().insert(crate::LEADER_ADDRESS, "127.0.0.1:7420".parse().unwrap());
    let waiting = || Some(Box::new(tonic::Status::unavailable("waiting for n1")));
    assert_eq!(crate::more_informative(waiting(), redirect.clone()).message(), "waiting for n1");
    assert_eq!(crate::more_informative(None, redirect).message(), "n3 leads");
    let newer = tonic::Status::unavailable("no leader");
    assert_eq!(crate::more_informative(waiting(), newer).message(), "no leader");
}

#[tokio::test]
async fn images_go_to_the_nearest_replica_that_can_be_reached() {
    use api::ReplicaStatus::{Down, InSync};
    let replica = |name: &str, address: &str, status: api::ReplicaStatus| api::Replica {
        node_name: name.into(),
        control_address: address.into(),
        status: status.into(),
        ..api::Replica::default()
    };
    let replicas = vec![
        replica("one", "10.0.0.1:7420", InSync),
        replica("two", "10.0.0.2:7420", InSync),
        replica("down", "10.0.0.3:7420", Down),
        replica("without an address", "", InSync),
        replica("lying", "unix:///run/other.sock", InSync),
    ];
    let volume = api::Volume { replicas, ..api::Volume::default() };
    let client = Client::new(["10.0.0.9"]).unwrap();
    for (client, expected) in [
        (client.clone(), &["10.0.0.1", "10.0.0.2", "10.0.0.9"][..]),
        (client.on_host(Some("two".into())), &["10.0.0.2", "10.0.0.1", "10.0.0.9"]),
        (client.without_redirects(), &["10.0.0.9"]),
    ] {
        let expected = Vec::from_iter(expected.iter().copied().map(tcp));
        assert_eq!(client.for_replicas_of(&volume).await.endpoints(), expected);
    }
}
