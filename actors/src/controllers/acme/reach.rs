//! Checks that the nodes serve HTTP-01 challenges before ordering. The CA may contact any node, and it rate-limits
//! failed validations.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api::condition;
use api::kinds::node::NODE;
use api::kinds::read::{items, text};
use apiserver::object;
use bytes::Bytes;
use futures::future::join_all;
use http::{Request, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use imbl::OrdSet;
use routing::acme::{HTTP, Wish};
use store::View;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{PAUSE_UNHEARD, Trouble};

/// Time allowed for the challenge configuration to reach all nodes.
const TOLD: Duration = Duration::from_secs(15);

/// Interval between probes of one node.
const PAUSE: Duration = Duration::from_millis(200);

/// Timeout of one probe.
const LIMIT: Duration = Duration::from_secs(2);

/// Maximum response size, in bytes.
const ANSWER_BYTES: usize = 4 << 10;

/// Waits until every Ready node serves challenges for the first requested host. After the timeout, one such node is
/// enough.
pub(super) async fn answered(
    view: &View,
    excluded: &OrdSet<String>,
    wish: &Wish,
    thumbprint: &str,
) -> Result<(), Trouble> {
    let host = wish.hosts.first().map(String::as_str).unwrap_or_default();
    let nodes = nodes(view, excluded).into_iter().map(|ip| SocketAddr::new(ip, HTTP));
    let until = Instant::now() + TOLD;
    let answers = join_all(nodes.map(|node| answers(node, host, thumbprint, until))).await;
    match answers.contains(&true) {
        true => Ok(()),
        false => Err(Trouble {
            words: format!(
                "no node serves the ACME challenge on port {HTTP}: another process or a Service of type \
                 LoadBalancer uses that port"
            ),
            pause: PAUSE_UNHEARD,
        }),
    }
}

fn nodes(view: &View, excluded: &OrdSet<String>) -> Vec<IpAddr> {
    let prefix = object::prefix(&NODE, "");
    let nodes = view.range(&prefix, None).map(|record| object::decode(record));
    let ready = nodes.filter(|node| condition::holds(node, "Ready") && !excluded.contains(api::meta::name(node)));
    let own = ready.flat_map(|node| {
        let all = items(&node, "/status/addresses").iter().filter(|one| text(one, "/type") == "InternalIP");
        all.filter_map(|one| text(one, "/address").parse().ok()).collect::<Vec<_>>()
    });
    own.collect()
}

async fn answers(node: SocketAddr, host: &str, thumbprint: &str, until: Instant) -> bool {
    let token = format!("{:032x}", rand::random::<u128>());
    let expect = format!("{token}.{thumbprint}");
    loop {
        if let Ok(Some(answer)) = timeout(LIMIT, ask(node, host, &token)).await
            && answer == expect.as_bytes()
        {
            return true;
        }
        if Instant::now() >= until {
            return false;
        }
        sleep(PAUSE).await;
    }
}

async fn ask(node: SocketAddr, host: &str, token: &str) -> Option<Bytes> {
    let stream = TcpStream::connect(node).await.ok()?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
    // The task exits after the response.
    tokio::spawn(connection);
    let request = Request::get(format!("/.well-known/acme-challenge/{token}")).header(header::HOST, host);
    let answer = sender.send_request(request.body(Empty::<Bytes>::new()).ok()?).await.ok()?;
    Some(Limited::new(answer.into_body(), ANSWER_BYTES).collect().await.ok()?.to_bytes())
}
