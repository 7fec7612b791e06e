# shellcheck shell=bash
# Mutation tests for connections to full servers. Each mutation must make the named test fail.

# mutate NAME TEST FILE PERL [FILE PERL]...: TEST must fail after each PERL substitution is applied to its FILE.
mutate() { mutation "$1" store "leader_connection::$2" "${@:3}"; }

# The table.
mutate lead-holds-no-connection refresh_keeps_a_connection src/idempotency/claim/attempt/query.rs \
    's/lead\.connection = .*;//'
mutate claim-holds-no-connection wrapper_keeps_the_connection_of_a_slow_claim \
    src/idempotency/claim/attempt/step.rs 's/shared\.calls\.hold_connection\(&request\.key\)/None/'
mutate batch-holds-no-connection batch_keeps_a_connection \
    src/idempotency/claim/attempt/step.rs 's/shared\.calls\.hold_connection\(&request\.key\)/None/' \
    src/idempotency/claim/attempt/query.rs 's/lead\.connection = .*;//'

# The command.
mutate command-holds-no-connection command_keeps_a_connection src/bin/onceflight/run/wait.rs \
    's/_connection: store\.hold_connection\(key\)/_connection: None/'

# The pool.
mutate timer-closes-the-held-connection batch_keeps_a_connection src/store/pool/slots.rs \
    's/if (state\.retention\.try_remove\(\))/if $1 || true/'
mutate renewal-closes-the-held-connection leader_completes_although_the_server_refuses_connections src/store/pool/pooled.rs \
    's/&& (self\.pool\.state\.lock\(\)\.retention\.try_remove\(\))/&& ($1 || true)/'

# The stores.
for store in postgres mysql redis; do
    mutate hold-ignored-$store leader_keeps_a_connection_to_$store src/store/$store/mod.rs \
        's/self\.\w+\.hold\(.*\)/None/'
done
mutate hold-covers-one-server leader_keeps_a_connection_to_each_memcached src/store/memcached/servers.rs \
    's/let holds = .*;//; s/\.with_holds\(&holds\)//'
mutate hold-not-forwarded store_that_opens_late_keeps_a_connection src/store/lazy.rs \
    's/self\.opened\.get\(\)\?\.hold_connection\(key\)/None/'
mutate replicas-not-counted replicas_count_as_connections_of_a_redis src/store/redis/connection.rs \
    's/count\("connected_slaves"\)\.unwrap_or\(0\)/0/'
mutate cluster-links-not-counted cluster_links_count_as_connections_of_a_redis src/store/redis/connection.rs \
    's/count\("cluster_connections"\)\.unwrap_or\(0\)/0/'

# Full servers with TLS.
tls() { mutation "tls-$1" store "tls_connection_limits::$2" "src/store/$3" "$4"; }
tls redis-never-full call_waits_until_a_full_redis_has_room redis/connection.rs \
    's/Error::full\(detail\)/Error::unavailable(detail)/'
tls stopped-redis-is-full small_redis_that_stops_behind_a_proxy_fails_fast redis/server.rs 's/reply\.is_ok\(\)/true/'
tls reply-is-ignored redis_counts_as_full_again_after_a_reply redis/server.rs \
    's/(self\.settings\.capacity\.record_call.*;)/if reply.is_err() { $1 }/'
tls large-redis-is-full large_redis_that_stops_behind_a_proxy_fails_fast_without_a_connection redis/capacity.rs \
    's/spare < AMPLE_CAPACITY/spare < i64::MAX/'
tls stopped-node-is-full cluster_node_that_stops_behind_a_proxy_fails_fast redis/connection.rs \
    's/settings\.topology == Topology::Single &&//'
tls memcached-never-full memcached_with_few_connections_serves_all net/stream/secure.rs \
    's/starts_with\(MEMCACHED_IS_FULL\)/starts_with(MEMCACHED_IS_FULL) && false/'
