-- {"written_ms": 1799569612611}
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
    answer public.onceflight_claimed; -- All fields are NULL if there is no record.
    found_state smallint;
    found_lease timestamptz;
    found_expiry timestamptz;
    is_watched boolean;
    locked boolean;
BEGIN
    LOOP
        PERFORM FROM public.onceflight_records AS r WHERE r.id = my_id;
        IF FOUND THEN
            SELECT
                CASE
                    WHEN r.scope <> my_scope OR r.key <> my_key THEN 'foreign'
                    WHEN r.state NOT IN (1, 2, 3) OR r.state = 2 AND (r.status IS NULL OR r.body IS NULL)
                        THEN 'corrupt'
                    -- This claim already leads, and is a retry after a lost reply.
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
            FROM public.onceflight_records AS r WHERE r.id = my_id;
            IF answer.verdict = 'completed' THEN
                RETURN answer;
            ELSIF answer.verdict NOT IN ('vacant', 'succeeds') THEN
                answer.body := NULL;
                IF answer.verdict = 'in progress' THEN
                    IF watch AND NOT is_watched THEN
                        UPDATE public.onceflight_records AS r SET watched = true
                        WHERE r.id = my_id AND r.epoch = answer.epoch AND r.state = 1;
                        IF NOT FOUND THEN -- The lead has ended since the read.
                            answer := NULL;
                            CONTINUE;
                        END IF;
                    END IF;
                    answer.lease_left := extract(epoch FROM found_lease) - extract(epoch FROM clock_timestamp());
                ELSIF answer.verdict = 'foreign' THEN
                    SELECT r.scope, r.key INTO answer.scope, answer.key
                    FROM public.onceflight_records AS r WHERE r.id = my_id;
                END IF;
                RETURN answer;
            END IF;
        END IF;
        -- The key is free. The lock covers generating the epoch and writing it. Without it, a claim
        -- could write an old epoch after a newer record had been created and deleted.
        locked := pg_advisory_xact_lock(('x' || encode(substr(my_id, 1, 8), 'hex'))::bit(64)::bigint) IS NOT NULL;
        IF answer.verdict IS NULL THEN
            INSERT INTO public.onceflight_records AS r VALUES (
                my_id, my_scope, my_key, my_fingerprint, 1, my_token, nextval('public.onceflight_epochs'), 1, false,
                coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'), keep_for * interval '1 us',
                coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'),
                NULL, NULL, NULL, false, clock_timestamp())
            ON CONFLICT (id) DO NOTHING -- This fails if the unique index is missing.
            RETURNING 'granted', r.epoch, r.attempt, r.taken_over
            INTO answer.verdict, answer.epoch, answer.attempt, answer.taken_over;
        ELSE
            -- A successor continues the previous attempt. Any other record is discarded.
            answer.body := NULL;
            UPDATE public.onceflight_records AS r SET
                fingerprint = my_fingerprint, state = 1, token = my_token, epoch = nextval('public.onceflight_epochs'),
                attempt = CASE WHEN answer.verdict = 'succeeds' THEN least(r.attempt, 2147483646) + 1 ELSE 1 END,
                taken_over = (answer.verdict = 'succeeds' AND r.state = 1),
                lease_until = coalesce(clock_timestamp() + lease * interval '1 us', 'infinity'),
                keep = keep_for * interval '1 us',
                expires_at = coalesce(clock_timestamp() + (lease + keep_for) * interval '1 us', 'infinity'),
                status = NULL, body = NULL,
                checkpoint = CASE WHEN answer.verdict = 'succeeds' THEN r.checkpoint END,
                watched = false,
                created_at = CASE WHEN answer.verdict = 'succeeds' THEN r.created_at ELSE clock_timestamp() END
            -- The record must not have been settled, renewed or taken over since it was read.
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
INSERT INTO public.onceflight_records VALUES ('\x9fea41a681784018a9b2712175805962', '\x006f6e6365666c696768743a2076657273696f6e737e6862d91f658288e82fad6f0881f0d0', '\x', NULL, 1, '\x6c6f63616c2074696572206c65617365', 1799569612556092, 1, false, '2027-01-10 08:27:52.593245+00', '00:01:00', '2027-01-10 08:28:52.593246+00', NULL, NULL, NULL, false, '2027-01-10 08:26:52.591028+00');
INSERT INTO public.onceflight_records VALUES ('\x06d2514a13f64c837422bfb2a72be120', '\x006f6e6365666c696768743a206661696c75726573', '\x6868cd5855c84cb7c5745d8bbd485a75', NULL, 2, '\xa36c9e01e8c8d80462ad376b928cbdad', 1799569612556094, 1, false, '2027-01-11 08:26:52.597227+00', '24:00:00', '2027-01-11 08:26:52.599893+00', 0, '\x436f6e6e656374696f6e526566757365644572726f723a2074686520757073747265616d20697320646f776e', NULL, false, '2027-01-10 08:26:52.597228+00');
INSERT INTO public.onceflight_records VALUES ('\x6868cd5855c84cb7c5745d8bbd485a75', '\x', '\x6661696c6564', NULL, 2, '\x2465810a73ca0b07a8b007bd086f2c72', 1799569612556093, 1, false, '2027-01-10 08:27:22.594523+00', '24:00:00', '2027-01-11 08:26:52.599939+00', 1717660012, '\x7b226e6f7465223a20226339393165313965343164623232343165373832313330303030303032303030222c20226b696e64223a20226275696c74696e732e436f6e6e656374696f6e526566757365644572726f72222c202274657874223a2022436f6e6e656374696f6e526566757365644572726f723a2074686520757073747265616d20697320646f776e222c2022636c6173736573223a205b226275696c74696e732e436f6e6e656374696f6e526566757365644572726f72222c20226275696c74696e732e436f6e6e656374696f6e4572726f72222c20226275696c74696e732e4f534572726f72222c20226275696c74696e732e457863657074696f6e225d7d', NULL, false, '2027-01-10 08:26:52.594525+00');
INSERT INTO public.onceflight_records VALUES ('\xbadbe8329f8cfa210a239901dbac68af', '\x', '\x7072696365', NULL, 2, '\x1fcb856b0339cd864746eed83d0c613d', 1799569612556095, 1, false, '2027-01-10 08:27:22.601764+00', '24:00:00', '2027-01-11 08:26:52.603796+00', 0, '\x226f6c6422', NULL, false, '2027-01-10 08:26:52.601765+00');
INSERT INTO public.onceflight_schema VALUES (2);
SELECT pg_catalog.setval('public.onceflight_epochs', 1799569612556095, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
