#!/bin/sh
# Clients of exec, attach, logs and port-forward disappear. What happens to the processes that they used?
start_node
cd /run/shared || exit

# job NAME quiet|writes|reads: announces itself until the clients are gone, then uses its streams and finishes.
cat >job <<'END'
cd /run/shared
trap 'echo hung up >$1.result; exit' HUP
until [ -e dropped ]; do
    [ -e connected ] || echo waiting
    sleep 1
done
case $2 in
    writes) seq 120000 ;;
    reads) cat >/dev/null ;;
esac
echo "finished with $?" >$1.result

# The CRI plugin can lose the end of a log if the container exits at once.
sleep 3
END

# Clients read from this pipe, which never ends.
mkfifo input
exec 4<>input

# client NAME ARGUMENT...: starts kubectl in a terminal, and waits for its first output.
client() {
    name=$1
    shift
    script -qfc "echo \$\$ >$name.pid; exec kubectl $*" /dev/null <&4 >"$name.out" &
    await grep -Eq 'waiting|Forwarding' "$name.out"
}

record_job() {
    if [ -e "$1.result" ]; then
        fact "$1" "$(cat "$1.result")"
    elif pgrep -f "/job $1 " >/dev/null; then
        fact "$1" blocked
    else
        fact "$1" killed
    fi
}

job='sh /run/shared/job'
once='restartPolicy: Never'
pod server 'nc -l -p 8080 -e sh -c "echo hello; cat; touch /run/shared/closed"; sleep 9999'
pod logs "$job logs writes" '' "$once"
pod attach-writes "$job attach-writes writes" '' "$once"
pod attach-reads "$job attach-reads reads" 'stdin: true' "$once"
pod attach-once "$job attach-once reads" 'stdin: true, stdinOnce: true' "$once"
pod attach-tty "$job attach-tty reads" 'stdin: true, tty: true' "$once"
pod attach-tty-once "$job attach-tty-once reads" 'stdin: true, stdinOnce: true, tty: true' "$once"
ready --all

websockets=$(pick true false)
export KUBECTL_REMOTE_COMMAND_WEBSOCKETS="$websockets" KUBECTL_PORT_FORWARD_WEBSOCKETS="$websockets"
for action in quiet writes reads; do
    for flags in '' -i -it; do
        client "exec$flags-$action" exec "$flags" server -- "$job" "exec$flags-$action" $action
    done
done
client logs logs -f logs
client attach-writes attach attach-writes
for name in attach-reads attach-once; do client $name attach -i $name; done
for name in attach-tty attach-tty-once; do client $name attach -it $name; done
client forward port-forward server 8080
busybox nc 127.0.0.1 8080 <&4 >forwarded &
await grep -q hello forwarded

# The jobs fall silent first, and continue only after the node has noticed the loss.
touch connected
sleep 3
cat ./*.pid | xargs kill -s KILL
sleep 10
touch dropped
settle

for file in exec*.pid attach*.pid logs.pid; do record_job "${file%.pid}"; done
holds "the forwarded connection is closed" 0 test -e closed
fact "the last log line" "$(kubectl logs --tail 1 logs)"
record_pods "after the drop"

# The stream can also break at the node's end.
rm connected dropped
client exec-restart exec server -- "$job" exec-restart quiet
touch connected
sleep 3
stop_agent
start_agent
await kubectl exec server -- touch /run/shared/dropped
sleep 5
record_job exec-restart

holds "the pods can be deleted" 0 kubectl delete pods --all --timeout 90s
