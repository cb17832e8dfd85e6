//! What the kernel's NFS client sees of a session.

use super::fixture::{EPOCH, ID, Relay, call, expect, expect_end};
use crate::exports::Exports;
use crate::rpc::{NFS_PORT, failure};
use crate::session::{Saved, Session, State};
use crate::uplink::{Dialer, Route, Uplink};
use crate::view::View;
use client::api::NodeShare;
use core::time::Duration;
use hostio::namespace::Network;
use std::net::Ipv4Addr;
use std::path::Path;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

/// Parses the format that an earlier process may have left.
fn saved() -> Saved {
    let json = format!(r#"{{"volume":"{ID}","number":2,"path":"/","settings":"xfs","key":[1,2]}}"#);
    serde_json::from_str(&json).unwrap()
}

/// Sends call `id` on a new connection, as the kernel does.
async fn send(parent: &Path, id: u32) -> TcpStream {
    let network = Network::open(&parent.join(format!("{ID}.2/network"))).unwrap();
    send_in(&network, id).await
}

async fn send_in(network: &Network, id: u32) -> TcpStream {
    loop {
        let socket = network.run(TcpSocket::new_v4).unwrap();
        if let Ok(mut kernel) = socket.connect((Ipv4Addr::LOCALHOST, NFS_PORT).into()).await {
            kernel.write_all(&call(id)).await.unwrap();
            return kernel;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn requests_wait_for_a_server_follow_it_and_fail_once_the_session_has_ended() {
    let relay = Relay::start().await;
    let parent = tempfile::tempdir().unwrap();
    let session = Session::create(parent.path(), saved(), relay.node(2)).unwrap();
    let mut kernel = send(parent.path(), 1).await;
    assert!(matches!(session.state(), State::Waiting(_)));

    session.route(Route::Server(relay.server(2, 2, EPOCH - 1)));
    let (mut silent, _) = relay.ganesha.accept().await.unwrap();
    expect(&mut silent, &call(1)).await;
    assert_eq!(session.state(), State::Connected);

    // A reply outlives a new epoch on the same server.
    kernel.write_all(&call(2)).await.unwrap();
    expect(&mut silent, &call(2)).await;
    session.route(Route::Server(relay.server(2, 2, EPOCH)));
    silent.write_all(&failure(2)).await.unwrap();
    expect(&mut kernel, &failure(2)).await;

    session.route(Route::Wait("no server".to_owned()));
    expect_end(&mut silent).await;
    session.route(Route::Server(relay.server(2, 2, EPOCH)));
    expect_end(&mut kernel).await;
    let mut kernel = send(parent.path(), 1).await;
    let (mut next, _) = relay.ganesha.accept().await.unwrap();
    expect(&mut next, &call(1)).await;

    session.route(Route::Ended);
    session.route(Route::Server(relay.server(2, 2, EPOCH)));
    expect_end(&mut kernel).await;
    expect(&mut send(parent.path(), 1).await, &failure(1)).await;
    session.close();
    assert_eq!(parent.path().read_dir().unwrap().count(), 0);
}

/// The relay's threads outlive the sessions of a process that is exiting.
#[tokio::test]
async fn requests_wait_for_the_next_process_when_this_one_exits() {
    let network = Network::create().unwrap();
    let (session, route) = watch::channel(Route::Wait("no server".to_owned()));
    let dialer = Dialer { credentials: None, exports: Exports::default() };
    let link = watch::Sender::new(Ok(()));
    tokio::spawn(Uplink { dialer, network: network.clone(), route, link }.run());
    let mut kernel = send_in(&network, 1).await;
    drop(session);
    expect_end(&mut kernel).await;
}

#[tokio::test]
async fn a_resumed_session_keeps_its_key_and_serves_only_while_it_is_listed() {
    let relay = Relay::start().await;
    let volume = relay.volume.id;
    let parent = tempfile::tempdir().unwrap();
    Session::create(parent.path(), saved(), relay.node(2)).unwrap().route(Route::Ended);
    let directory = parent.path().join(format!("{ID}.2"));
    let session = Session::resume(&directory, relay.node(2)).unwrap().unwrap();
    assert_eq!(session.saved.key, Some(vec![1, 2]));

    let mut view = View { sessions: [(volume, session.clone())].into(), ..View::default() };
    assert_eq!(view.route(volume, 2), None);
    view.node = Some(2);
    assert_eq!(view.route(volume, 2), Some(Route::Ended));
    for (listed, is_live, unused) in [(2, true, None), (0, false, None), (3, false, Some(3))] {
        view.listed
            .insert(volume, NodeShare { session: listed, serve: true, ..NodeShare::default() });
        assert_eq!(view.route(volume, 2) != Some(Route::Ended), is_live);
        assert_eq!(view.should_serve(volume).is_some(), is_live);
        assert_eq!(view.unused_session(volume), unused);
    }
    view.joining.insert(volume);
    assert_eq!(view.unused_session(volume), None);
    session.close();
}
