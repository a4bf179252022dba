#!/bin/sh
# Usage: write-ledger CLIENT...
# Inserts ten rows a second through an SQL client, which must exit at the first error. Appends a line to /ledger for
# each row that the database has acknowledged.

statements() {
    echo 'CREATE TABLE IF NOT EXISTS writes (id text PRIMARY KEY);'
    while usleep 100000; do
        read -r id _ < /proc/uptime
        echo "INSERT INTO writes VALUES ('$id'); SELECT '$id';" || return
    done
}

record() {
    while read -r id; do
        read -r now _ < /proc/uptime
        echo "$now $id $NODE" >> /ledger
    done
}

trap exit INT TERM
while usleep 200000; do statements | "$@" | record; done &
wait
