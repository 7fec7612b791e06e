# shellcheck shell=bash
# Mutation tests for a table in an overload. units.sh has those of the queues themselves.

# mutate NAME TARGET TEST FILE PERL: `overload::TEST` of TARGET must fail after PERL is applied to FILE.
mutate() { mutation "$1" "$2" "overload::$3" "${@:4}"; }

# Async callers.
overdue() { mutate "$1" idempotency overdue_callers_are_rejected_only_after_one_has_failed src/idempotency/claim/pending.rs "$2"; }
overdue overdue-caller-is-never-rejected 's/if is_overdue && self\.shared/if false \&\& is_overdue \&\& self.shared/'
overdue late-success-starts-rejections 's/if is_overdue && is_wasted/if is_overdue \&\& (is_wasted || true)/'
overdue caller-with-time-is-rejected 's/self\.request\.timeout, self\.deadline\) \{/self.request.timeout, self.overdue_at) {/'
mutate polling-follower-keeps-its-worker store polling_followers_leave_workers_for_new_keys \
    src/idempotency/claim/attempt/watch.rs 's/Ok\(if is_new/$& || true/'

# Claims and their releases.
query=src/idempotency/claim/attempt/query.rs
mutate unsent-claim-is-released store claim_that_was_never_sent_is_not_released $query \
    's/trace\.queued_for\.is_none\(\)/$& \&\& false/'
mutate custom-store-gets-no-release store custom_store_that_has_claimed_elsewhere_gets_a_release $query \
    's/store::uses_only_pools\(&\*shared\.store\)/($& || true)/'
mutate review-of-a-grant-queues store granted_request::of_a_thread_overtakes_other_calls $query 's/if self\.blocks\(\)/$& \&\& false/'
mutate async-review-overtakes store granted_request::of_a_task_keeps_its_place $query 's/if self\.blocks\(\)/$& || true/'
mutate release-queues-behind-other-calls store release_of_a_lost_claim_overtakes_other_calls \
    src/idempotency/leases/housekeeper.rs 's/Priority::URGENT/Priority::Ordinary/'
mutate busy-node-is-suspected store busy_node_of_a_cluster_is_not_suspected_of_a_failover src/store/redis/servers.rs \
    's/if error\.is_busy\(\)/$& \&\& false/'
