# shellcheck shell=bash
# Mutation tests for the Python package. Each mutation must make the named Python test fail.
# This suite starts no server and runs no nightly test, so name a test of `make test` that uses memory or SQLite.

# mutate NAME TEST FILE PERL: TEST must fail after the PERL substitution is applied to python/onceflight/FILE.
mutate() { mutation "$1" onceflight-c "$2" "python/onceflight/$3" "$4"; }

# Keys
mutate decimal-key-loses-its-sign \
    test_keys.py::Equality::test_a_decimal_keeps_its_sign \
    _values/names.py 's/Decimal\(\(sign, /Decimal((0, /'
mutate long-key-hashes-only-its-start \
    test_keys.py::Keys::test_value_encoding_is_stable \
    _values/names.py 's/sha256\(name\)/sha256(name[:KEY_LEN])/'
mutate array-key-ignores-its-shape \
    dataframe_cases.py::Keys::test_distinct_data_has_distinct_keys \
    _values/names.py 's/str\(value\.dtype\), value\.shape, items/str(value.dtype), items/'
mutate set-key-depends-on-order \
    test_keys.py::Equality::test_equal_sets_are_one_key_in_any_order \
    _values/names.py 's/"set", sorted\(/"set", list(/'
mutate dataclass-key-ignores-its-class \
    test_keys.py::Equality::test_same_class_name_in_two_modules_is_distinct \
    _values/names.py 's/"dataclass", _class\(kind\), /"dataclass", /'
mutate custom-eq-ignores-uncompared-fields \
    test_keys.py::Equality::test_key_includes_all_state \
    _values/names.py 's/if is_generated and not field\.compare/if not field.compare/'
mutate frame-key-ignores-its-index \
    dataframe_cases.py::Keys::test_distinct_data_has_distinct_keys \
    _values/names.py 's/value\.index\.tolist\(\), data/data/'

# Garbage collection
mutate collected-grant-is-reused \
    test_collection.py::test_random_collections_neither_keep_nor_end_a_lead \
    outcome.py 's/if self\._weak_self\(\) is not None/if True/'
mutate closed-table-keeps-later-spares \
    test_closed_tables.py::test_table_is_freed_at_once_with_a_response_that_outlives_it \
    _native.py 's/self\.spares = deque\(maxlen=0\)/pass/'
mutate closed-table-discards-its-unrecorded-result \
    test_store_outages.py::test_closed_table_stores_its_result_and_is_then_freed \
    _table/closing.py 's/_settling\.add\(core\)/pass/'

# Threads
mutate thread-uses-the-applications-mock \
    test_mocked_threads.py::test_module_of_a_stored_function_is_checked \
    _common/green_threads.py 's/else _Thread/else threading.Thread/'

# Closed event loops
mutate stopped-loop-loses-its-keys \
    test_closed_loops.py::test_a_loop_that_has_only_stopped_keeps_its_key \
    _common/loop_cleanup.py 's/task\.get_loop\(\)\.is_closed\(\)/not task.get_loop().is_running()/'
mutate stranded-work-counts-as-not-started \
    test_closed_loops.py::test_at_most_once_blocks_the_key \
    _table/stranded.py 's/STARTED/ASKED/g'
mutate stranded-follower-keeps-its-lead \
    test_closed_loops.py::test_callers_that_give_up_before_their_first_check_release_such_a_lead \
    _table/event_pump.py 's/release\(follower\.step\.grant\)/pass/'
mutate stranded-post-is-resent \
    client_closed_loops.py::test_a_waiting_follower_does_not_repeat_a_post \
    _client/shared.py 's/(def on_loop_closed.*?)self\.end\(\)/$1self._pass_on()/s'

# The table and its followers
mutate following-thread-gets-the-raw-value \
    'test_followers.py::test_a_follower_gets_the_exception[asyncio-plain-run]' \
    _table/run.py 's/return take\(objects\.kept\[handle\]\)/return objects.kept[handle]/'
mutate follower-validates-a-shared-result \
    test_followers.py::test_valid_does_not_apply_to_a_shared_result \
    _table/run.py 's/if not response\.replayed or is_valid/if is_valid/'
mutate invalid-stale-result-is-served \
    test_stale.py::Memory::test_invalid_outdated_result_is_never_returned \
    _table/run.py 's/return \[found\] if is_valid\(found, self\.valid\) else \[\]/return [found]/'
mutate promoted-task-loses-its-ttl \
    'test_followers.py::test_a_follower_takes_over_with_its_own_ttl[asyncio-plain-aio.run]' \
    aio.py 's/step\.request\.timeout_ms, step\.request\.ttl_ms/step.request.timeout_ms, DEFAULT/'
mutate promoted-task-loses-its-keywords \
    test_followers.py::test_a_task_takes_over_with_its_own_arguments \
    aio.py 's/_continue_from\(step, _bind\(fn, args, kwargs\)\)/_continue_from(step, _bind(fn, args, {}))/'
mutate async-run-ignores-the-fingerprint \
    test_followers.py::test_a_task_with_another_fingerprint_is_rejected \
    aio.py 's/ or fingerprint is not None//'
mutate async-begin-gets-only-the-object \
    test_followers.py::test_async_begin_gets_the_response_of_a_run \
    _table/event_pump.py 's/ and follower\.step\.accepts_object//'
mutate unreadable-result-repeats-at-most-once \
    test_unshareable_results.py::ChangedClasses::test_at_most_once_repeats_nothing \
    _table/stored.py 's/0 if table\._holds else MAX_DROPS/MAX_DROPS/'
mutate rollback-forgets-at-most-once \
    test_open_transaction.py::OpenTransactions::test_other_database_warns_and_rollback_forgets_the_result_unless_at_most_once \
    _table/over_store.py 's/watch is not None and not table\._holds/watch is not None/'
mutate batch-merges-different-fingerprints \
    test_run_many.py::InMemory::test_a_repeated_key_with_another_fingerprint_is_rejected \
    _table/many.py 's/flight = name, None if fingerprint is None else table\._name\(fingerprint\)/flight = name, None/'

# @once
mutate once-ignores-the-query \
    flask_cases.py::Keys::test_a_key_is_rejected_with_another_query \
    _once/naming.py 's/query=latin\(head\.query\) or None/query=None/'
mutate uuid-case-changes-the-key \
    test_once.py::Lifecycle::test_a_uuid_is_case_insensitive \
    _once/naming.py 's/\{sent\.lower\(\), sent\.upper\(\)\}/{sent.lower()}/'
mutate guest-key-works-in-another-session \
    test_once.py::Lifecycle::test_a_leaked_guest_key_discloses_nothing_to_another_guest \
    _once/callers.py 's/if match and guest in \(match\[1\], ""\):/if match:/'
mutate key-with-one-missing-part-is-rejected \
    test_once.py::Lifecycle::test_a_template_is_rejected_only_if_all_its_values_are_none \
    _once/policy.py 's/all\(value is None/any(value is None/'
mutate lock-keeps-the-response \
    flask_payment_cases.py::Payments::test_a_lock_is_released_by_any_response_and_needs_no_key \
    _once/claims.py 's/RELEASED if lead is self\.lock and verdict\.keep == KEEP else verdict/verdict/'
mutate retryable-status-changes-the-provider-key \
    flask_payment_cases.py::Payments::test_the_provider_key_of_a_lock_survives_everything_but_a_result \
    _once/work.py 's/ and self\.response\.code not in RETRYABLE_STATUSES//'
mutate nothing-happened-ignores-a-commit \
    flask_cases.py::Requests::test_committed_rows_are_never_written_twice \
    _once/work.py 's/LeaseLost\)\) and not self\._has_binding_rows/LeaseLost))/'
mutate route-key-replays-to-another-session \
    'test_credentials.py::test_who_receives_a_stored_response[inside-flask_app-key]' \
    _once/responses.py 's/if has_other_owner or has_other_session:/if has_other_owner:/'
mutate alias-discloses-the-response \
    test_once.py::Lifecycle::test_a_uuid_is_one_order_unless_another_user_sends_it \
    _once/responses.py 's/ or stored\.is_by_alias//'

# Framework adapters
mutate flask-ignores-the-mount-point \
    flask_cases.py::Keys::test_each_mount_point_has_its_own_keys \
    flask.py 's/request\.script_root \+ request\.path/request.path/'
mutate flask-success-message-is-ignored \
    flask_cases.py::Keys::test_an_error_message_beside_a_success_message_keeps_the_key \
    flask.py 's/ and "success" not in work\.flashed//'
mutate flask-ignores-repeated-fields \
    flask_cases.py::Keys::test_every_value_of_a_repeated_field_is_compared \
    _once/flask/requests.py 's/form\.items\(multi=True\)/form.items()/'
mutate starlette-trusts-a-display-name \
    fastapi_cases.py::WeakIdentities::test_two_users_with_one_display_name_dont_share_a_response \
    _once/starlette/requests.py 's/is_weak=True/is_weak=False/'
mutate starlette-skips-user-id-zero \
    fastapi_cases.py::WeakIdentities::test_an_id_of_zero_identifies_a_user_after_a_new_login \
    _once/starlette/requests.py 's/if value not in \(None, ""\):/if value:/'
mutate django-replay-skips-permissions \
    django_cases.py::RestFramework::test_a_replay_checks_permissions_but_no_throttles \
    django/replays.py 's/is not None and not has_checked_permissions/is not None and has_checked_permissions/'
mutate django-ignores-the-session-key \
    django_cases.py::WeakIdentities::test_sessions_that_have_seen_no_form_have_their_own_keys \
    django/requests.py 's/guest or getattr\(session, "session_key", None\) or ""/guest/'
mutate wsgi-ignores-the-remote-user \
    test_http_options.py::ResponseOwnership::test_guests_response_is_not_replayed_to_users \
    wsgi.py 's/str\(environ\.get\("REMOTE_USER"\) or ""\)/""/'

# HTTP clients
mutate client-repeats-a-patch \
    client_cases.py::Duplicates::test_follower_resends_only_idempotent_methods_after_a_timeout \
    _client/policy.py 's/not in \("POST", "PATCH"\)/!= "POST"/'
mutate client-may-ignore-credentials \
    client_cases.py::Duplicates::test_credentials_cannot_be_ignored \
    _client/policy.py 's/\(KEY, \*CREDENTIALS\)/(KEY,)/'
mutate graphql-mutation-counts-as-a-read \
    client_cases.py::Duplicates::test_graphql_mutation_after_a_query_is_not_resent \
    _client/policy.py 's/ and b"mutation" not in body//'
mutate follower-resends-a-timed-out-write \
    client_cases.py::Duplicates::test_follower_resends_only_idempotent_methods_after_a_timeout \
    _client/shared.py 's/ and \(call\.anyone_may_resend\(\) or is_unsent\)//'
mutate empty-cookie-identifies-a-guest \
    client_visitors.py::Persons::test_persons_match_the_vectors \
    _common/persons.py 's/if not has_id\(cookie\.value\):/if False:/'
mutate stale-private-response-is-shared \
    client_credentials.py::OverHttpx::test_stale_response_is_not_served_to_another_caller \
    _client/attempts.py 's/and self\._may_read\(stale_response\)//'
mutate explicit-key-ignores-the-method-and-url \
    client_cases.py::Duplicates::test_explicit_key_applies_to_each_url_separately \
    _client/attempts.py 's/\(explicit_key, call\.method, call\.url\)/explicit_key/'
mutate asgi-saves-fall-behind test_asgi_saves.py::Saves::test_saves_keep_up_with_claims asgi.py 's/THREADS = 32/THREADS = 8/'
