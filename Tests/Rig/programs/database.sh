#!/bin/sh
# The database image's program: starts PostgreSQL, and stores and reads a row.
set -e
postgres -D /data -k /tmp -h '' >/tmp/log 2>&1 &
until pg_isready --quiet --host /tmp --username postgres; do
    kill -0 $! || exec cat /tmp/log
    sleep 0.01
done
psql --quiet --no-align --tuples-only --host /tmp --username postgres \
    --command "CREATE TABLE states (name text PRIMARY KEY); INSERT INTO states VALUES ('ready'); SELECT name FROM states"
