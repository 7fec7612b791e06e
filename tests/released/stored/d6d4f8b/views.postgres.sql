-- {"written_ms": 1798285364370}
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
    answer onceflight_claimed; -- all NULL where there was no row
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
                    -- sent again: the first answer was lost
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
                        IF NOT FOUND THEN -- settled meanwhile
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
        -- The key is free. Only one at a time draws an epoch for it and writes it: else who draws first
        -- could write last, when another's record has come and gone between, and epochs would go back.
        locked := pg_advisory_xact_lock(('x' || encode(substr(my_id, 1, 8), 'hex'))::bit(64)::bigint) IS NOT NULL;
        IF answer.verdict IS NULL THEN
            INSERT INTO onceflight_records AS r VALUES (
                my_id, my_scope, my_key, my_fingerprint, 1, my_token, nextval('onceflight_epochs'), 1, false,
                coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'), keep_for * interval '1 us',
                coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'),
                NULL, NULL, NULL, false, clock_timestamp())
            ON CONFLICT (id) DO NOTHING -- an error where no index keeps a key from being there twice
            RETURNING 'granted', r.epoch, r.attempt, r.taken_over
            INTO answer.verdict, answer.epoch, answer.attempt, answer.taken_over;
        ELSE
            -- A successor goes on with what its flight has; anything else is forgotten.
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
            -- still what was judged: nobody settled, renewed or took it over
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
CREATE TABLE public.orders (
    number integer
);
INSERT INTO public.onceflight_records VALUES ('\x95981e3d6277d2366ed4c673fa9d561e', '\x6f6e6365666c696768743a207265717565737473', '\x6163313562363332623138343730386235353863663537636263653330323737370a504f5354202f6f72646572732c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 2, '\x87fb6710081ddaef7bd0b9c3343c45f1', 1, 1, false, '2026-12-26 11:42:46.065971+00', NULL, '2027-01-25 11:42:41.112624+00', 201, '\x0101000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d386f6c64', NULL, false, '2026-12-26 11:42:41.065971+00');
INSERT INTO public.onceflight_records VALUES ('\xa803b041e6bcf72cfced1b4a3d1e45dc', '\x6f6e6365666c696768743a207265717565737473', '\x616331356236333262313834373038623535386366353763626365333032373736663163306135322d393362652d346430372d613163342d3065356237643238663933360a504f5354202f6f72646572732c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 2, '\xf41392f1a8b013d2e38722cda14b1b9b', 2, 1, false, '2026-12-26 11:42:46.160603+00', NULL, '2027-01-25 11:42:41.194474+00', 201, '\x0101000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d386f6c64', NULL, false, '2026-12-26 11:42:41.160604+00');
INSERT INTO public.onceflight_records VALUES ('\xfc922bbaffe730a76112073a8cc85c9b', '\x6f6e6365666c696768743a20726f75746573', '\x7061793a206f726465722037', NULL, 2, '\x681cbc4fbeaa2b70b962ff3c42ab8612', 3, 1, false, '2026-12-26 11:42:46.223226+00', NULL, 'infinity', 201, '\x0102000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d3810004f6e6365666c696768742d4f776e65722000000032346439666263363637323832346332343435633737356530373761613837666f6c64', NULL, false, '2026-12-26 11:42:41.223227+00');
INSERT INTO public.onceflight_records VALUES ('\xd68f6d1ebcd7ae577aaad7bb518039f6', '\x6f6e6365666c696768743a207265717565737473', '\x3733313364646133313830306431303661653863313863396338636439393639370a504f5354202f636f6d6d69747465642c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\x18a50a79824909932d4da8567aad9f69', 4, 1, false, '2026-12-26 11:43:12.121264+00', NULL, 'infinity', NULL, NULL, NULL, false, '2026-12-26 11:42:42.121265+00');
INSERT INTO public.onceflight_records VALUES ('\xadb3576ac3b9ea5db030ec1c563eab59', '\x6f6e6365666c696768743a207265717565737473', '\x6239306361353432336439333263663863366633333730646137366436316334370a504f5354202f756e636f6d6d69747465642c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\xfb33ab68f7abb26e490517d4aa4be9c8', 5, 1, false, '2026-12-26 11:42:48.205317+00', NULL, 'infinity', NULL, NULL, NULL, false, '2026-12-26 11:42:43.205318+00');
INSERT INTO public.onceflight_records VALUES ('\x72a01ffded730bd4c919f3d9d3cc03be', '\x6f6e6365666c696768743a207265717565737473', '\x6632613532393733353138656361653463613432383765396661616232373730370a504f5354202f72657065617461626c652c207573657220616461', '\x7df9f205109fc02026f448599fc705f5', 1, '\x735b7373900177c90c130b351a606efd', 6, 1, false, '2026-12-26 11:42:49.298081+00', '24:00:00', '2026-12-27 11:42:49.298082+00', NULL, NULL, NULL, false, '2026-12-26 11:42:44.298082+00');
INSERT INTO public.onceflight_schema VALUES (2);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
INSERT INTO public.orders VALUES (1);
SELECT pg_catalog.setval('public.onceflight_epochs', 6, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
