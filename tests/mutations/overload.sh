# shellcheck shell=bash
# Mutation tests for a table in an overload. units.sh has those of the queues themselves.

# mutate NAME TARGET TEST FILE PERL: `overload::TEST` of TARGET must fail after PERL is applied to FILE.
mutate() { mutation "$1" "$2" "overload::$3" "${@:4}"; }

# Async callers.
overdue() { mutate "$1" idempotency overdue_callers_are_rejected_only_after_one_has_failed src/idempotency/claim/pending.rs "$2"; }
overdue overdue-caller-is-never-rejected 's/if is_overdue && self\.shared/if false \&\& is_overdue \&\& self.shared/'
overdue late-success-starts-rejections 's/if is_overdue && is_wasted/if is_overdue \&\& (is_wasted || true)/'
overdue caller-with-time-is-rejected 's/self\.request\.timeout, self\.deadline\) \{/self.request.timeout, state.overdue_at) {/'
mutate polling-follower-keeps-its-worker store polling_followers_leave_workers_for_new_keys \
    src/idempotency/claim/attempt/watch.rs 's/Ok\(if is_new/$& || true/'

# Claims and their releases.
mutate unsent-claim-is-released store claim_that_was_never_sent_is_not_released \
    src/idempotency/calls/call.rs 's/let may_be_sent = has_succeeded/$& || true/'
mutate unsent-batch-is-released store batch_that_was_never_sent_is_not_released \
    src/idempotency/claim/attempt/step.rs 's/claim\.sent_at = call\.sent_at\(\);/claim.sent_at = Some(claim.opened_at);/'
mutate queued-claim-is-sent-after-close store claim_in_the_queue_is_not_sent_after_the_table_has_closed \
    src/store/pool/slots.rs 's/if context\.is_stopped\(\)/$& \&\& false/'
mutation drop-leaves-a-claim-in-flight idempotency close::drop_waits_for_the_release_of_a_claim_in_flight \
    src/idempotency/leases/registry.rs 's/inner\.reserved \+ (inner\.leads\.values)/$1/'
mutate late-heartbeats-admit-new-keys idempotency new_keys_wait_while_heartbeats_are_late \
    src/idempotency/calls/admission.rs 's/let is_late = delay > lease \/ LATE_DIVISOR/$& \&\& false/'
mutate custom-store-gets-no-release store custom_store_that_has_claimed_elsewhere_gets_a_release \
    src/idempotency/calls/call.rs 's/!self\.calls\.0\.capabilities\.reports_unsent_requests/($& \&\& false)/'
mutate review-of-a-grant-queues store granted_request::of_a_thread_overtakes_other_calls \
    src/idempotency/claim/attempt/step.rs 's/is_urgent: self\.blocks\(\)/$& \&\& false/'
mutate async-review-overtakes store granted_request::of_a_task_keeps_its_place \
    src/idempotency/claim/attempt/step.rs 's/is_urgent: self\.blocks\(\)/$& || true/'
mutate release-queues-behind-other-calls store release_of_a_lost_claim_overtakes_other_calls \
    src/idempotency/calls/purpose.rs 's/=> Priority::URGENT/=> Priority::Ordinary/'
mutate busy-node-is-suspected store busy_node_of_a_cluster_is_not_suspected_of_a_failover src/store/redis/servers.rs \
    's/if error\.is_busy\(\)/$& \&\& false/'
