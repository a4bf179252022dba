//! The registry of calls between members: method number, name, request and response. **Stable wire format.** The caller
//! table authorizes calls by protocol and method range.
//!
//! A method number never changes meaning and is never reused. JSON messages may gain fields, and binary messages have a
//! version byte. Requests and responses are frames on a [`crate::Channel`].

use crate::{Method, Protocol};

/// An entry in the call registry.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// The protocol that carries the call.
    pub protocol: Protocol,
    /// The method number.
    pub method: Method,
    /// The name used in logs.
    pub name: &'static str,
}

macro_rules! calls {
    ($($protocol:ident $number:literal $name:ident: $request:literal => $response:literal;)*) => {
        $(
            #[doc = concat!("Request: ", $request, ". Response: ", $response, ".")]
            pub const $name: Method = Method($number);
        )*

        /// Every call.
        pub const CALLS: &[Call] =
            &[$(Call { protocol: Protocol::$protocol, method: $name, name: stringify!($name) }),*];
    };
}

calls! {
    // Raft, between nodes that store the log. See the `consensus` crate.
    Raft 0x001 APPEND: "a stream of append requests" => "one per request, in order";
    Raft 0x002 VOTE: "a vote request" => "whether the vote is granted";
    Raft 0x003 PRE_VOTE: "a pre-vote request" => "whether the vote would be granted";
    Raft 0x004 SNAPSHOT: "a snapshot header, then its chunks" => "whether the snapshot was installed";
    Raft 0x005 TRANSFER: "a request to take over leadership" => "an acknowledgement";
    Raft 0x006 STANDING: "the caller's durable log position" => "the previously recorded position";

    // Calls about the caller's own node. Open to every member.
    Rpc 0x010 MEMBERS: "the last revision seen" => "the latest membership feed, when it changes or after a timeout";
    Rpc 0x011 LEAVE: "a request to remove the caller" => "empty, once committed";
    Rpc 0x012 ANNOUNCE: "the address of the caller's overlay endpoint" => "empty, once committed";
    Rpc 0x013 MEMBERS_SINCE: "the last revision seen" => "the membership feed's changes since then, when there are any or after a timeout";
    Rpc 0x014 UNREACHABLE_MEMBERS: "a subscription, or an empty frame for each poll" => "the unreachable members whenever they change, or once per poll";
    Rpc 0x015 GOSSIP: "a summary of the caller's gossip records" => "an acknowledgement, then chitchat messages in both directions";
    Rpc 0x018 HINTS: "the caller's addresses, and the members that it cannot reach" => "addresses to try for those members";
    Rpc 0x019 SET_ADDRESSES: "the addresses of the caller's endpoints" => "whether they were recorded, or why not";
    Rpc 0x01a API_UNREACHABLE: "a member's ID, repeated while that member cannot use the API" => "nothing";
    Rpc 0x01b DIAL_BACK: "nothing" => "the caller's address as the callee sees it, and where the callee could dial it";
    Rpc 0x01c SET_REACHABILITY: "how the caller is connected" => "whether it was recorded, or why not";
    Rpc 0x01d FORWARD_JOIN: "a join request that the caller received, and how it arrived" => "the join response";
    Rpc 0x01e CHALLENGE: "a nonce" => "a tag that proves the callee's key, and whether the callee issued the nonce";
    Rpc 0x01f FORWARD_CHALLENGE: "a nonce" => "the tag of the machine that the callee reaches under the caller's ID, or empty";
    Rpc 0x020 API_CALL: "an API request, made as the caller's node" => "the API response";
    Rpc 0x021 API_WATCH: "a collection to watch" => "watch events, until either side closes the stream";
    Rpc 0x024 SETTINGS: "the caller's current settings" => "empty, once committed";
    Rpc 0x028 ADD_TLS_SAN: "a name for the API server's certificate" => "whether it was recorded, or why not";
    Rpc 0x02c ECHO: "nothing" => "the callee's current time, immediately";
    Rpc 0x02d CERTIFY: "a certificate from the current CA for the caller's key" => "the certificate";
    Rpc 0x02e CERTIFY_KUBELET: "a serving certificate for the caller's kubelet API that API clients trust" => "the certificate";
    Rpc 0x02f WHOSE: "a client certificate that was presented to the caller" => "the client's identity, or empty if the certificate is not accepted";
    Rpc 0x030 FIND_IMAGE: "an image name" => "its digest, if the callee has the image and it is public";
    Rpc 0x031 IMAGE_PART: "the digest of one of that image's blobs" => "the blob, or empty if it does not exist";
    Rpc 0x032 CLAIM_LAYER: "a layer's digest, then progress reports" => "an acknowledgement, then where to fetch the layer";
    Rpc 0x033 FIND_LAYER: "a layer's digest" => "whether the callee shares it";
    Rpc 0x034 READ_LAYER: "a layer's digest" => "the layer, or empty if the callee does not share it";
    Rpc 0x035 RESOLVE_PUSHED: "the name of a pushed image" => "its manifests, if it exists";
    Rpc 0x036 READ_PUSHED: "the digest of a pushed blob" => "the blob, or empty if the callee lacks it";
    Rpc 0x037 PUSHED_COMPLETE: "nothing" => "whether the callee has the blobs of all pushed images";
    Rpc 0x038 BACKUP_STORE: "a repository that the leader granted the caller, and one access to it" => "its result";
    Rpc 0x039 RECEIVE_VOLUME: "a volume that the leader granted the caller to send, then one pass" => "block hashes, then the result";
    Rpc 0x03a EVACUATE: "whether to move the caller's volumes to other nodes" => "the data that only the caller has";
    Rpc 0x03b VOLUME_LEASE: "the leases of the caller's volumes to renew or suspend, sent to a voter" => "a verdict for each";
    Rpc 0x03c WITNESS_LEASE: "the leases to renew, sent to the node with the volumes' replicas" => "whether each is granted";
    Rpc 0x03f SITE: "nothing" => "how the callee is connected according to its record, or null if it has moved since";
    Rpc 0x040 ROUTES: "nothing" => "the state that ingress proxies need, then updates until either side closes the stream";
    Rpc 0x050 POD_REFERENCES: "nothing" => "what the callee takes each address in the caller's pod ranges for";

    // From a member to a voter, which accepts it only if the member may become a voter itself.
    Rpc 0x060 ADMIN: "the local account that ran a command, then its request" => "whether the caller may send one, then the response";

    // Calls about health. Open to every member.
    Rpc 0x070 APPLICATIONS: "a query for the failing workloads, or about the sockets of the callee's pods" => "its result, or null if the callee does not know";
    Rpc 0x071 HEALTH: "the name of a gossip section about health that was cut short" => "its complete content";

    // Between voters.
    Rpc 0x100 PROPOSE: "a command, sent to the leader" => "its outcome";
    Rpc 0x101 READ_INDEX: "nothing; sent to the leader" => "the index that a linearizable read waits for";
    Rpc 0x102 MOVE: "the requested leader" => "the resulting leader";
    Rpc 0x180 TAKE_KEY: "the cluster key, sent to a node that is about to become a voter" => "empty, once stored";
    Rpc 0x181 INDIRECT_PROBE: "a member's id" => "whether the callee can reach it";
    Rpc 0x182 GIVE_KEY: "nothing; sent by a node that has lost the cluster key" => "the key";
    Rpc 0x183 ROTATION: "nothing" => "the callee's view of the CA rotation";

    // Calls from voters about the callee's pods. An API server has already authorized the user.
    Rpc 0x200 LOGS: "a container and options" => "its log, in frames";
    Rpc 0x201 EXEC: "a container and a command" => "stream frames in both directions";
    Rpc 0x202 ATTACH: "a container" => "stream frames in both directions";
    Rpc 0x203 PORT_FORWARD: "a pod and a port" => "bytes in both directions";
    Rpc 0x204 RECORDS: "a query of the callee's log or metric history" => "frames, each with a type byte";
    Rpc 0x210 REMOVE_VOLUME: "a volume's directory" => "the error, if it was not removed";
    Rpc 0x211 VOLUME_TASK: "a task for one of the callee's volumes, which ends if the caller closes the stream" => "its result";
    Rpc 0x212 GRANT: "the repository or volume that a member may access until the caller closes the stream" => "an acknowledgement";

    // Calls from voters during an image push. An API server has already authorized the user.
    Rpc 0x220 MISSING_BLOBS: "a list of blobs" => "those that the callee lacks";
    Rpc 0x221 COPY_BLOBS: "a list of blobs to copy from other members" => "the error, if they were not stored";

    // Calls from voters about the callee's network. An API server has already authorized the user.
    Rpc 0x230 PATHS: "nothing" => "the callee's control and pod paths to other members";
    Rpc 0x231 NETWORK_REPORT: "nothing" => "the callee's paths, and the addresses that it announces";
}

/// Returns the method's name for logs, or `None` if this version does not know it.
pub fn name(method: Method) -> Option<&'static str> {
    CALLS.iter().find(|call| call.method == method).map(|call| call.name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Caller, NodeId, Role, allowed};

    #[test]
    fn methods_are_unique_and_callable() {
        let numbers: BTreeSet<u16> = CALLS.iter().map(|call| call.method.0).collect();
        assert_eq!(numbers.len(), CALLS.len());
        let voter = Caller::Member(NodeId(1), Role::Voter);
        assert!(CALLS.iter().all(|call| allowed(call.protocol, call.method, voter)));
    }

    #[test]
    fn debug_prints_method_name() {
        assert_eq!(format!("{:?} {:?}", SETTINGS, Method(0x999)), "SETTINGS Method(0x999)");
    }
}
