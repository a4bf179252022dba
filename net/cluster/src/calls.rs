//! All calls between members: number, name, what is asked and answered. **Fixed early.** Who may ask is a matter of the protocol and
//! the number's range: [`crate::callers`].
//!
//! Numbers never change their meaning, and one that is given up is not given again. What is JSON may grow by fields; what is ours has a
//! version byte. Questions and answers are frames of a [`crate::Channel`].

use crate::{Method, Protocol};

/// One row.
#[derive(Clone, Copy, Debug)]
pub struct Call {
    /// Over which protocol it goes.
    pub protocol: Protocol,
    /// Its number.
    pub method: Method,
    /// For logs.
    pub name: &'static str,
}

macro_rules! calls {
    ($($protocol:ident $number:literal $name:ident: $asked:literal => $answer:literal;)*) => {
        $(
            #[doc = concat!("Asked: ", $asked, ". Answer: ", $answer, ".")]
            pub const $name: Method = Method($number);
        )*

        /// Every call.
        pub const CALLS: &[Call] =
            &[$(Call { protocol: Protocol::$protocol, method: $name, name: stringify!($name) }),*];
    };
}

calls! {
    // Agreement, among those who hold the log: `consensus`.
    Raft 0x001 APPEND: "append requests, for as long as the channel lives" => "one each, in order";
    Raft 0x002 VOTE: "a vote" => "whether it is given";
    Raft 0x003 PRE_VOTE: "would you vote for me?" => "as to a vote";
    Raft 0x004 SNAPSHOT: "a snapshot's head, then its pieces" => "whether it was taken over";
    Raft 0x005 TRANSFER: "become the leader" => "that it was heard";
    Raft 0x006 STANDING: "this is how far my disk has come" => "how far it had before";

    // A node's own affairs, for every member.
    Rpc 0x010 MEMBERS: "the revision seen last" => "the newest feed, once it differs or after a while";
    Rpc 0x011 LEAVE: "forget me" => "nothing, once it is written";
    Rpc 0x012 ANNOUNCE: "where my pods' endpoint listens" => "nothing, once it is written";
    Rpc 0x013 MEMBERS_SINCE: "the revision seen last" => "what of the feed is new since then, once something is or after a while";
    Rpc 0x014 HEARTBEAT: "an empty frame now and then, for as long as the caller lives" => "one each: who is silent, or nothing where that is no news";
    Rpc 0x018 HINTS: "the caller's addresses, and the members that it cannot reach" => "addresses to try for those members";
    Rpc 0x019 SET_ADDRESSES: "the addresses of the caller's endpoints" => "whether they were recorded, or why not";
    Rpc 0x01a API_UNREACHABLE: "a member's id now and then, for as long as it cannot use the API" => "nothing";
    Rpc 0x020 API_CALL: "a request to the API, as the caller's own node" => "its answer";
    Rpc 0x021 API_WATCH: "a collection to follow" => "its news, until either side ends it";
    Rpc 0x024 SETTINGS: "how I am set now" => "nothing, once it is written";
    Rpc 0x02c ECHO: "nothing" => "what the callee's clock says, at once";
    Rpc 0x02d CERTIFY: "a certificate of the authority in force, for my own key" => "the certificate";
    Rpc 0x02e CERTIFY_KUBELET: "a certificate that API clients trust, for a key of my own port" => "the certificate";
    Rpc 0x02f WHOSE: "a certificate by which a client has proven himself to the caller" => "who that is; nothing where it does not count";
    Rpc 0x030 FIND_IMAGE: "an image's name" => "its digest, where the callee has it and everybody may";
    Rpc 0x031 IMAGE_PART: "a digest of that image" => "its bytes; nothing where there is no such part";
    Rpc 0x040 ROUTES: "nothing" => "what proxies of requests from outside have to know, then what changes, until either side ends it";

    // Between voters.
    Rpc 0x100 PROPOSE: "a command, of the leader" => "its outcome";
    Rpc 0x101 READ_INDEX: "nothing, of the leader" => "the index that a linearizable read waits for";
    Rpc 0x102 MOVE: "who is to lead" => "who leads then";
    Rpc 0x180 TAKE_KEY: "the cluster key, for one who is about to vote" => "nothing, once it is kept";
    Rpc 0x181 ANSWERS: "a member's id" => "whether it answers the callee";
    Rpc 0x182 GIVE_KEY: "nothing, by one who lost track of the cluster key" => "the key";
    Rpc 0x183 ROTATION: "nothing" => "what the callee knows of a replacement of the authorities";

    // Of the callee's pods, by voters: an API server has judged the user.
    Rpc 0x200 LOGS: "a container and options" => "its log, in frames";
    Rpc 0x201 EXEC: "a container and a command" => "frames of its streams, both ways";
    Rpc 0x202 ATTACH: "a container" => "as of a command";
    Rpc 0x203 PORT_FORWARD: "a pod and a port" => "bytes, both ways";
    Rpc 0x204 RECORDS: "a question about what the callee keeps of its past: logs, figures" => "frames, each with a byte that tells what it is";
    Rpc 0x210 REMOVE_VOLUME: "a volume's folder" => "why it is still there, if it is";
}

/// What logs call it; nothing where this release does not know it.
pub fn name(method: Method) -> Option<&'static str> {
    CALLS.iter().find(|call| call.method == method).map(|call| call.name)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{Caller, NodeId, Role, allowed};

    #[test]
    fn each_has_a_number_of_its_own_that_somebody_may_call() {
        let numbers: BTreeSet<u16> = CALLS.iter().map(|call| call.method.0).collect();
        assert_eq!(numbers.len(), CALLS.len());
        let voter = Caller::Member(NodeId(1), Role::Voter);
        assert!(CALLS.iter().all(|call| allowed(call.protocol, call.method, voter)));
    }

    #[test]
    fn logs_name_them() {
        assert_eq!(format!("{:?} {:?}", SETTINGS, Method(0x999)), "SETTINGS Method(0x999)");
    }
}
