//! Tests forwarding from a worker to a voter over real TCP and QUIC, including half-close and failover.

use futures::FutureExt;

use super::*;
use crate::Role;
use crate::testing::{Node, authority, with_timeout};

/// After the client finishes, sends its name, echoes the input and sends "bye".
struct Repeat(&'static str);

impl AcceptStream for Repeat {
    fn accept(&self, _: NodeId, mut stream: PipeStream) -> BoxFuture<'static, ()> {
        let name = self.0;
        async move {
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            stream.write_all(name.as_bytes()).await.unwrap();
            stream.write_all(&received).await.unwrap();
            stream.write_all(b"bye").await.unwrap();
            stream.shutdown().await.unwrap();
        }
        .boxed()
    }
}

struct Lab {
    worker: Node,
    voters: Vec<Node>,
    address: std::net::SocketAddr,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Lab {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Starts a worker and two voters. Only the voters in `serving` accept pipes.
async fn lab(serving: &[(usize, &'static str)]) -> Lab {
    let ca = authority();
    let worker = Node::start(&ca);
    let voters = vec![Node::start(&ca), Node::start(&ca)];
    let members = || {
        let voters = voters.iter().map(|node| node.peer(Role::Voter));
        voters.chain([worker.peer(Role::Worker)]).collect()
    };
    [&worker, &voters[0], &voters[1]].iter().for_each(|node| assert!(node.peers.replace(members(), &[]).is_empty()));
    for (index, name) in serving {
        PipeServer::register(Arc::new(Repeat(name)), voters[*index].endpoint.handlers());
    }
    let order: Vec<NodeId> = voters.iter().map(Node::id).collect();
    let pipes = PipeListener::new(Arc::new(worker.endpoint.clone()), move || order.clone());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let task = tokio::spawn(pipes.run(listener));
    Lab { worker, voters, address, task }
}

async fn round_trip(lab: &Lab, text: &[u8]) -> Vec<u8> {
    with_timeout(async {
        let mut client = TcpStream::connect(lab.address).await.unwrap();
        // Read and write concurrently, or a large payload would fill all buffers and deadlock.
        let (mut reader, mut writer) = client.split();
        let mut response = Vec::new();
        let write = async {
            let _ = writer.write_all(text).await;
            let _ = writer.shutdown().await;
        };
        let (_, _) = tokio::join!(write, reader.read_to_end(&mut response));
        response
    })
    .await
}

#[tokio::test]
async fn forwards_bytes_and_half_close() {
    let lab = lab(&[(0, ""), (1, "")]).await;
    let large: Vec<u8> = (0..3_000_000u32).map(|byte| byte as u8).collect();
    for text in [b"".as_slice(), b"hello", &large] {
        assert!(round_trip(&lab, text).await == [text, b"bye"].concat(), "{} bytes", text.len());
    }
}

#[tokio::test]
async fn connections_go_to_the_preferred_voter() {
    let lab = lab(&[(0, "a"), (1, "b")]).await;
    let responses = [round_trip(&lab, b"").await, round_trip(&lab, b"").await];
    assert_eq!(responses, [b"abye", b"abye"]);
}

#[tokio::test]
async fn fails_over_to_next_voter() {
    let lab = lab(&[(1, "b")]).await;
    for _ in 0..4 {
        assert_eq!(round_trip(&lab, b"hello").await, b"bhellobye");
    }
    with_timeout(lab.voters[0].endpoint.close()).await;
    for _ in 0..2 {
        assert_eq!(round_trip(&lab, b"hello").await, b"bhellobye");
    }
}

#[tokio::test]
async fn without_a_voter_the_connection_is_closed() {
    let lab = lab(&[]).await;
    assert_eq!(round_trip(&lab, b"hello").await, b"");
    let _ = lab.worker.id();
}
