-- {"written_ms": 1798284223878}
CREATE TYPE public.onceflight_claimed AS (
	verdict text,
	epoch bigint,
	attempt integer,
	taken_over boolean,
	checkpoint bytea,
	lease_left double precision,
	status integer,
	body bytea,
	scope bytea,
	key bytea
);
CREATE FUNCTION public.onceflight_claim(my_id bytea, my_scope bytea, my_key bytea, my_fingerprint bytea, my_token bytea, lease bigint, keep_for bigint, take_over boolean, watch boolean, following bigint) RETURNS public.onceflight_claimed
    LANGUAGE plpgsql
    AS $$
DECLARE
    answer onceflight_claimed;
    found_state smallint;
    found_lease timestamptz;
    found_expiry timestamptz;
    is_watched boolean;
    locked boolean;
BEGIN
    LOOP
        PERFORM FROM onceflight_records AS r WHERE r.id = my_id;
        IF FOUND THEN
            SELECT
                CASE
                    WHEN r.scope <> my_scope OR r.key <> my_key THEN 'foreign'
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL)
                        THEN 'corrupt'
                    WHEN r.state = 1 AND r.token = my_token THEN 'granted'
                    WHEN r.state = 2 AND r.fingerprint IS NOT DISTINCT FROM my_fingerprint
                        AND (r.epoch >= following OR r.expires_at > clock_timestamp()) THEN 'completed'
                    WHEN r.expires_at <= clock_timestamp() THEN 'vacant'
                    WHEN r.fingerprint IS DISTINCT FROM my_fingerprint
                        AND (r.state <> 3 OR r.checkpoint IS NOT NULL) THEN 'mismatch'
                    WHEN r.state = 1 AND r.lease_until > clock_timestamp() THEN 'in progress'
                    WHEN r.state = 1 AND NOT take_over THEN 'unknown'
                    WHEN r.fingerprint IS NOT DISTINCT FROM my_fingerprint THEN 'succeeds'
                    ELSE 'vacant'
                END,
                r.epoch, r.attempt, r.taken_over, CASE WHEN r.token = my_token THEN r.checkpoint END,
                r.status, r.body, r.state, r.lease_until, r.expires_at, r.watched
            INTO answer.verdict, answer.epoch, answer.attempt, answer.taken_over, answer.checkpoint,
                answer.status, answer.body, found_state, found_lease, found_expiry, is_watched
            FROM onceflight_records AS r WHERE r.id = my_id;
            IF answer.verdict = 'completed' THEN
                RETURN answer;
            ELSIF answer.verdict NOT IN ('vacant', 'succeeds') THEN
                answer.body := NULL;
                IF answer.verdict = 'in progress' THEN
                    IF watch AND NOT is_watched THEN
                        UPDATE onceflight_records AS r SET watched = true
                        WHERE r.id = my_id AND r.epoch = answer.epoch AND r.state = 1;
                        IF NOT FOUND THEN
                            answer := NULL;
                            CONTINUE;
                        END IF;
                    END IF;
                    answer.lease_left := extract(epoch FROM found_lease) - extract(epoch FROM clock_timestamp());
                ELSIF answer.verdict = 'foreign' THEN
                    SELECT r.scope, r.key INTO answer.scope, answer.key
                    FROM onceflight_records AS r WHERE r.id = my_id;
                END IF;
                RETURN answer;
            END IF;
        END IF;
        locked := pg_advisory_xact_lock(('x' || encode(substr(my_id, 1, 8), 'hex'))::bit(64)::bigint) IS NOT NULL;
        IF answer.verdict IS NULL THEN
            INSERT INTO onceflight_records AS r VALUES (
                my_id, my_scope, my_key, my_fingerprint, 1, my_token, nextval('onceflight_epochs'), 1, false,
                coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'), keep_for * interval '1 us',
                coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'),
                NULL, NULL, NULL, false, clock_timestamp())
            ON CONFLICT (id) DO NOTHING
            RETURNING 'granted', r.epoch, r.attempt, r.taken_over
            INTO answer.verdict, answer.epoch, answer.attempt, answer.taken_over;
        ELSE
            answer.body := NULL;
            UPDATE onceflight_records AS r SET
                fingerprint = my_fingerprint, state = 1, token = my_token, epoch = nextval('onceflight_epochs'),
                attempt = CASE WHEN answer.verdict = 'succeeds' THEN least(r.attempt, 2147483646) + 1 ELSE 1 END,
                taken_over = (answer.verdict = 'succeeds' AND r.state = 1),
                lease_until = coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'),
                keep = keep_for * interval '1 us',
                expires_at = coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'),
                status = NULL, body = NULL,
                checkpoint = CASE WHEN answer.verdict = 'succeeds' THEN r.checkpoint END,
                watched = false,
                created_at = CASE WHEN answer.verdict = 'succeeds' THEN r.created_at ELSE clock_timestamp() END
            WHERE r.id = my_id AND r.epoch = answer.epoch AND r.state = found_state
                AND r.lease_until = found_lease AND r.expires_at = found_expiry
            RETURNING 'granted', r.epoch, r.attempt, r.taken_over, r.checkpoint
            INTO answer.verdict, answer.epoch, answer.attempt, answer.taken_over, answer.checkpoint;
        END IF;
        IF FOUND THEN
            RETURN answer;
        END IF;
    END LOOP;
END
$$;
CREATE SEQUENCE public.onceflight_epochs
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE public.onceflight_records (
    id bytea NOT NULL,
    scope bytea NOT NULL,
    key bytea NOT NULL,
    fingerprint bytea,
    state smallint NOT NULL,
    token bytea NOT NULL,
    epoch bigint NOT NULL,
    attempt integer NOT NULL,
    taken_over boolean NOT NULL,
    lease_until timestamp with time zone NOT NULL,
    keep interval,
    expires_at timestamp with time zone NOT NULL,
    status integer,
    body bytea,
    checkpoint bytea,
    watched boolean NOT NULL,
    created_at timestamp with time zone NOT NULL
);
CREATE TABLE public.onceflight_schema (
    version integer NOT NULL
);
ALTER TABLE ONLY public.onceflight_schema REPLICA IDENTITY FULL;
CREATE TABLE public.orders (
    number integer
);
INSERT INTO public.onceflight_records VALUES ('\x95981e3d6277d2366ed4c673fa9d561e', '\x6f6e6365666c696768743a207265717565737473', '\x6163313562363332623138343730386235353863663537636263653330323737370a504f5354202f6f72646572732c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 2, '\x5d5739652cb85b2fe648328a337ec8af', 1, 1, false, '2026-12-26 11:23:47.60705+00', NULL, '2027-01-25 11:23:41.647588+00', 201, '\x0101000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d386f6c64', NULL, false, '2026-12-26 11:23:41.607051+00');
INSERT INTO public.onceflight_records VALUES ('\x2e1928565de5c478370a6c36466a93a6', '\x6f6e6365666c696768743a207369676e706f737473', '\x343138383339396564306261653139393939353566373732353836323031313436663163306135322d393362652d346430372d613163342d306535623764323866393336', NULL, 2, '\xa270bd47a8b87b7114593c352af36687', 2, 1, false, '2026-12-26 11:23:41.666261+00', NULL, '2027-02-24 12:23:41.667485+00', 0, '\xa803b041e6bcf72cfced1b4a3d1e45dc', '\x3234643966626336363732383234633234343563373735653037376161383766', false, '2026-12-26 11:23:41.666261+00');
INSERT INTO public.onceflight_records VALUES ('\xa803b041e6bcf72cfced1b4a3d1e45dc', '\x6f6e6365666c696768743a207265717565737473', '\x616331356236333262313834373038623535386366353763626365333032373736663163306135322d393362652d346430372d613163342d3065356237643238663933360a504f5354202f6f72646572732c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 2, '\xa270bd47a8b87b7114593c352af36687', 2, 1, false, '2026-12-26 11:23:47.667433+00', NULL, '2027-01-25 11:23:41.690498+00', 201, '\x0101000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d386f6c64', NULL, false, '2026-12-26 11:23:41.667434+00');
INSERT INTO public.onceflight_records VALUES ('\xfc922bbaffe730a76112073a8cc85c9b', '\x6f6e6365666c696768743a20726f75746573', '\x7061793a206f726465722037', NULL, 2, '\xa9f2c3863d4bbe67e8280a3408bab229', 3, 1, false, '2026-12-26 11:23:47.715435+00', NULL, 'infinity', 201, '\x0102000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d3810004f6e6365666c696768742d4f776e65722000000032346439666263363637323832346332343435633737356530373761613837666f6c64', NULL, false, '2026-12-26 11:23:41.715436+00');
INSERT INTO public.onceflight_records VALUES ('\xd68f6d1ebcd7ae577aaad7bb518039f6', '\x6f6e6365666c696768743a207265717565737473', '\x3733313364646133313830306431303661653863313863396338636439393639370a504f5354202f636f6d6d69747465642c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\x7eceaffbc3f7d3f93275a2619663904a', 4, 1, false, '2026-12-26 11:23:48.172577+00', NULL, 'infinity', NULL, NULL, '\x68504f5354202f636f6d6d69747465642c207573657220616461', false, '2026-12-26 11:23:42.172578+00');
INSERT INTO public.onceflight_records VALUES ('\xa61ffc85f965cda280ab8c586f4ecda7', '\x6f6e6365666c696768743a206d61726b73', '\x64363866366431656263643761653537376161616437626235313830333966362034', NULL, 2, '\x7eceaffbc3f7d3f93275a2619663904a', 4, 1, false, '2026-12-26 11:23:42.187099+00', NULL, 'infinity', 0, '\x', '\x', false, '2026-12-26 11:23:42.187099+00');
INSERT INTO public.onceflight_records VALUES ('\xadb3576ac3b9ea5db030ec1c563eab59', '\x6f6e6365666c696768743a207265717565737473', '\x6239306361353432336439333263663863366633333730646137366436316334370a504f5354202f756e636f6d6d69747465642c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\x4cdc0c9666f8509e71618e48fd7aa8bc', 5, 1, false, '2026-12-26 11:23:48.658028+00', NULL, 'infinity', NULL, NULL, '\x68504f5354202f756e636f6d6d69747465642c207573657220616461', false, '2026-12-26 11:23:42.658029+00');
INSERT INTO public.onceflight_records VALUES ('\x72a01ffded730bd4c919f3d9d3cc03be', '\x6f6e6365666c696768743a207265717565737473', '\x6632613532393733353138656361653463613432383765396661616232373730370a504f5354202f72657065617461626c652c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\xae22f20306c79b35056887b8587661ed', 6, 1, false, '2026-12-26 11:23:49.018326+00', NULL, 'infinity', NULL, NULL, '\x72504f5354202f72657065617461626c652c207573657220616461', false, '2026-12-26 11:23:43.018327+00');
INSERT INTO public.onceflight_records VALUES ('\xe0d67f5800dd7f68891306f1cb0ca361', '\x6f6e6365666c696768743a207265717565737473', '\x3134373961363862623366653462643831373534393437326262356430643431370a504f5354202f61746f6d69632c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\xdf1a44aa5cc4b24cd16a7f7cd1829eb2', 7, 1, false, '2026-12-26 11:23:49.403883+00', NULL, 'infinity', NULL, NULL, '\x68504f5354202f61746f6d69632c207573657220616461', false, '2026-12-26 11:23:43.403884+00');
INSERT INTO public.onceflight_records VALUES ('\xa85e371434685cddcf60df7af52b5fe2', '\x6f6e6365666c696768743a206d61726b73', '\x65306436376635383030646437663638383931333036663163623063613336312037', NULL, 2, '\xdf1a44aa5cc4b24cd16a7f7cd1829eb2', 7, 1, false, '2026-12-26 11:23:43.420154+00', NULL, 'infinity', 201, '\x0101000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d386f6c64', '\x32353932303030', false, '2026-12-26 11:23:43.420154+00');
INSERT INTO public.onceflight_records VALUES ('\xfe31a68e80e7e97152a7b2f08a81c58c', '\x6f6e6365666c696768743a207265717565737473', '\x6632396466376432383538636261653131356565386634623836333934303536370a504f5354202f6465636c696e65642c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\x7ee36388e31f7804b01a04f22a1f03f5', 8, 1, false, '2026-12-26 11:23:49.81039+00', NULL, 'infinity', NULL, NULL, '\x68504f5354202f6465636c696e65642c207573657220616461', false, '2026-12-26 11:23:43.81039+00');
INSERT INTO public.onceflight_records VALUES ('\x58909658177ffb804342895182e5328f', '\x6f6e6365666c696768743a206d61726b73', '\x66653331613638653830653765393731353261376232663038613831633538632038', NULL, 2, '\x7ee36388e31f7804b01a04f22a1f03f5', 8, 1, false, '2026-12-26 11:23:43.839344+00', NULL, 'infinity', -1, '\x', '\x', false, '2026-12-26 11:23:43.839344+00');
INSERT INTO public.onceflight_schema VALUES (2);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
SELECT pg_catalog.setval('public.onceflight_epochs', 8, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
