# shellcheck shell=bash
# Mutation tests for src/http. Each mutation must make the named case of the conformance suite fail.
#
# | mutation | the guarantee that it removes |
# |-|-|
# | key-* | an invalid key is rejected |
# | scope-* | keys are separate per caller, method, path and host |
# | payload-* | a key that is reused with another payload is rejected |
# | status-* | the response's status decides whether the key is released |
# | replay-* | a response is replayed unchanged, except for its transient headers |
# | shared-* | waiting requests receive the leader's failure |
# | rejection-* | a rejection has the required status, headers and body |
# | checkpoint-* | the next attempt receives the checkpoint |
# | disabled-* | a key is ignored where keys are disabled, and the response says so |

# mutate NAME CASE FILE PERL: CASE must fail after the PERL substitution is applied to src/http/FILE.
mutate() { mutation "$1" http_target "$2" "src/http/$3" "$4"; }

mutate key-doubled test_05 request/key.rs 's/if values\.next\(\)\.is_some\(\)/if false/'
mutate key-long test_04_unusable request/key.rs 's/1\.\.=MAX_LEN/1..=300/'
mutate key-not-ascii test_04_unusable request/key.rs 's/b'\'' '\''\.\.=b'\''~'\''\) => key/b'\'' '\''..) => key/'
mutate key-bare test_01_a_strict request/key.rs 's/token if !strict/token if true/'
mutate key-quoted test_01_a_key_is_the_same request/key.rs 's/token if !strict/token if false/'
mutate key-ignored test_06_a_key_counts rules.rs 's/Method::PUT \| Method::DELETE => Self::Optional/Method::PUT => Self::Off/'
mutate key-x test_01_many_clients request/key.rs 's/first\.or\(other\)/first/'
mutate scope-principal test_09 name/mod.rs 's/b"scope", principal/b"scope", &principal[..0]/'
mutate scope-method test_07 name/mod.rs 's/principal, method\.as_bytes\(\)/principal, &method.as_bytes()[..0]/'
mutate scope-path test_07 name/mod.rs 's/method\.as_bytes\(\), path\]/method.as_bytes(), &path[..0]]/'
mutate scope-host test_09_another_host name/mod.rs 's/let service = self\.service_of\(host\)/let service = self.service_of(&host[..0])/'
mutate payload-unchecked test_10 server/mod.rs 's/\.fingerprint\(own\.fingerprint\.as_bytes\(\)\)//'
mutate payload-query test_13_the_query name/mod.rs 's/\.field\(received\.query\.unwrap_or_default\(\)\)//'
mutate payload-parts test_13_an_upload_is payload/mod.rs 's/let parts = multipart::parts\(content_type, body\)/let parts = None::<Vec<\&[u8]>>/'
mutate payload-fuller test_record_is_found_after name/mod.rs 's/ignored\.has_new_fields\(\)/false/'
mutate payload-tokens test_tokens_of payload/ignored_fields.rs 's/WORDS\.iter\(\)/WORDS[..0].iter()/'
mutate payload-hashed test_a_persisted payload/ignored_fields.rs 's/hashed == Some\(depth\)/depth == 0/'
mutate payload-question-mark test_13_an_empty name/mod.rs 's/else \{ b"" \}/else { b"?" }/'
mutate status-nothing test_34 rules.rs 's/400\.\.=499 \| 501 =>/400..=499 =>/'
mutate status-elsewhere test_what_becomes outcome/redirect.rs 's/target\.path != request\.path/false/'
mutate status-login test_what_becomes outcome/redirect.rs 's/SEE_OTHER => self\.is_login\(request, \&target\)/SEE_OTHER => false/'
mutate status-call test_what_becomes call.rs 's/errors\) => 400,/errors) => 200,/'
mutate status-null test_what_becomes call.rs 's/!value\.is_null\(\)/!value.is_array()/'
mutate status-upload test_what_becomes request/mod.rs 's/"operations"/"other"/'
mutate status-web test_what_becomes outcome/grpc.rs 's/flags & TRAILERS != 0/flags == TRAILERS - 1/'
mutate status-later test_34_who_wants outcome/verdict.rs 's/self\.header\("retry-after"\)\.is_some\(\)/false/'
mutate status-said test_35_an_application_decides outcome/verdict.rs 's/parse\(self\.header\(KEEP\)/parse(self.header("x-other")/'
mutate status-ttl test_35_an_application_says server/settle.rs 's/lead\.complete_for\(stored, ttl\)/lead.complete(stored)/'
mutate status-maybe test_36_a_failure_blocks rules.rs 's/500\.\. => Self::MayHaveHappened/500.. => Self::NothingHappened/'
mutate status-once test_what_becomes_of_the_key_at_most_once server/mod.rs 's/=> request\.at_most_once\(\)/=> request/'
mutate status-blocked test_36_a_failure_blocks outcome/mod.rs 's/=> Self::Block/=> Self::AskTable/'
mutate status-blocked-for-ever test_36_a_blocked_key_expires outcome/settlement.rs 's/self\.on_doubt == OnDoubt::Block/false/'
mutate status-kept test_36_a_failure_blocks rules.rs 's/500\.\. => Self::May/600.. => Self::May/'
mutate status-created test_a_success server/builder.rs 's/StatusCode::CREATED, StatusCode::OK/StatusCode::CREATED, StatusCode::CREATED/'
mutate status-put test_a_put reply/mod.rs 's/Method::POST \| Method::PATCH\);/Method::POST | Method::PATCH | Method::PUT);/'
mutate status-required test_only_a_post server/builder.rs 's/\|method, _\| Requirement::usual\(method\)/|_, _| Requirement::Required/'
mutate replay-repeated test_30_status headers.rs 's/try_append/try_insert/'
mutate replay-date test_33_what outcome/settlement.rs 's/"date",/"etag",/'
mutate replay-stripped test_33_a_header outcome/settlement.rs 's/self\.strip\.iter\(\)/self.strip[..0].iter()/'
mutate replay-keep test_35_an_application_decides outcome/settlement.rs 's/    KEEP,/    "x-other",/'
mutate replay-mark test_32 reply/mod.rs 's/add\(REPLAYED/add("x-mark"/'
mutate replay-session test_principal_with_other_cookies reply/mod.rs 's/\&\& !is_first_client/\&\& false/'
mutate replay-other-credentials test_each_credential_header credentials.rs 's/digest == own_digest/digest.len() == own_digest.len()/'
mutate replay-new-cookies test_cookies_are_accepted credentials.rs 's/updated == credentials/true/'
mutate replay-after-logout test_deleting_the_last_cookie credentials.rs 's/if is_anonymous \|\|/if is_anonymous \&\& false ||/'
mutate replay-grant test_a_replay_has_no_grant reply/mod.rs 's/\&\& !is_granted/\&\& false/'
mutate replay-too-large test_45_a_response record.rs 's/Err\(Problem::ResponseNotKept\(status\)\)/Err(Problem::RecordCorrupt)/'
mutate replay-format test_39 record.rs 's/\[FORMAT, rest/[_, rest/'
mutate shared-nothing test_36_a_failure_is_shared server/settle.rs 's/reject_with\(StoredResponse::new\(status, data\)\)/cancel()/'
mutate shared-maybe test_36_a_failure_is_shared server/settle.rs 's/abandon_with\(StoredResponse::new\(status, data\)\)/abandon()/'
mutate rejection-mismatch test_10 problem.rs 's/ErrorKind::Mismatch => Self::KeyReused/ErrorKind::Mismatch => Self::InProgress/'
mutate rejection-unknown test_36_or_held problem.rs 's/ErrorKind::Unknown => Self::OutcomeUnknown/ErrorKind::Unknown => Self::InProgress/'
mutate rejection-later test_19_past reply/mod.rs 's/if problem\.is_temporary\(\)/if false/'
mutate rejection-proxy test_a_proxy_in_front outcome/settlement.rs 's/request\.recipient\.is_proxy/request.path.is_empty()/'
mutate rejection-overloaded test_45_too_many problem.rs 's/ErrorKind::Overloaded => Self::Overloaded/ErrorKind::Overloaded => Self::InProgress/'
mutate rejection-page test_a_browser_gets request/accept.rs 's/\{ Self::Page \}/{ Self::Document }/'
mutate rejection-program test_programs_get request/accept.rs 's/ && page > json\.max\(problem\)//'
mutate checkpoint-nothing test_a_failure_leaves server/execution.rs 's/record\.set\(data\)/Ok(())/'
mutate checkpoint-unfound test_a_failure_leaves server/execution.rs 's/lead\.checkpoint\(\)\.map\(Into::into\)/None/'
mutate disabled-not test_49 server/mod.rs 's/ \|\| self\.rules\.disabled//'
mutate disabled-handlers test_49 server/mod.rs 's/!self\.rules\.disabled/true/'
mutate disabled-silent test_49 server/builder.rs 's/if self\.rules\.disabled/if false/'
