#!/bin/bash
# routes.sh NEAR_POD FAR_POD: describes the network of a pod on the first node, and changes it as VPN clients do.
set -u
near=$1
far=$2

own=$(ip -4 -o address show dev eth0 | awk '{print $4}')
gateway=$(ip -4 route show default | awk '{print $3}')
[[ $own = 10.42.0.* ]] || { echo "run this script through cargo xtask compare" >&2; exit 2; }

# change ARGUMENT...: prints the result of an `ip` command.
change() {
    echo "ip ${*/#$gateway/GATEWAY}: $(ip "$@" 2>&1 && echo accepted)"
}

# reach SITUATION: prints which servers accept a connection.
reach() {
    for server in "near pod=$near" "far pod=$far" "gateway=$gateway" "second node=10.250.0.2"; do
        timeout 10 bash -c ": </dev/tcp/${server#*=}/8080" 2>/dev/null && result=reachable || result=unreachable
        echo "${server%=*} $1: $result"
    done
}

echo "address: $(ip -4 -o address show dev eth0 | sed "s#.* ${own%/*}/#OWN/#")"
ip -4 route | sed "s/src ${own%/*}/src OWN/; s/ /: /; s/^/route /"
echo "rules: $(ip -4 rule | xargs)"
reach "at first"

change neighbour flush dev eth0 nud all
reach "without neighbour entries"

change route add 10.250.0.2 via "$gateway"
change route replace unreachable default
reach "with a VPN's default route"

change route add 10.42.0.0/24 dev eth0 table 200
change route add default via "$gateway" dev eth0 table 200
change rule add lookup 200
reach "with another routing table"
