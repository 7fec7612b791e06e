-- {"written_ms": 1798810510582, "poll": {"onceflight_waits": "2aaca1ab77c023408b165768f4ace772", "onceflight_waits_for": "06f8865d35ee8a4b7fdada4eea1e1e75", "idempotency_key": "6f1c0a52-93be-4d07-a1c4-0e5b7d28f936"}}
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
INSERT INTO public.onceflight_records VALUES ('\x74b02a6f2134c04fca0c9714729e3f4f', '\x6f6e6365666c696768743a207369676e706f737473', '\x636137303934363530353133326166643033373832363661353638346632656136663163306135322d393362652d346430372d613163342d306535623764323866393336', NULL, 2, '\x66a4a9b02b3fb4df033b2373512bb1ef', 2, 1, false, '2027-01-01 13:35:09.84993+00', NULL, '2027-03-02 14:35:09.999646+00', 0, '\x44454edcbdb6e40fe7b5718a482368bd', '\x', false, '2027-01-01 13:35:09.84993+00');
INSERT INTO public.onceflight_records VALUES ('\xfdd888907c030e9fe318a50b0eebe61c', '\x6f6e6365666c696768743a20617474656d707473', '\x73616c74', NULL, 2, '\x66a4a9b02b3fb4df033b2373512bb1ef', 1, 1, false, '2027-01-01 13:35:09.84993+00', NULL, 'infinity', 0, '\xd817457622f80214999a73f7f6527fc7', '\x', false, '2027-01-01 13:35:09.84993+00');
INSERT INTO public.onceflight_records VALUES ('\x964454428deac532a3ec5901267d129f', '\x6f6e6365666c696768743a206c6f636b73', '\x6f726465722037', '\x72656a6563746564', 3, '\x66a4a9b02b3fb4df033b2373512bb1ef', 1, 1, false, '2027-01-01 13:35:15.948339+00', NULL, '2027-01-01 14:35:10.392899+00', NULL, NULL, NULL, false, '2027-01-01 13:35:09.94834+00');
INSERT INTO public.onceflight_records VALUES ('\x44454edcbdb6e40fe7b5718a482368bd', '\x6f6e6365666c696768743a207265717565737473', '\x636137303934363530353133326166643033373832363661353638346632656136663163306135322d393362652d346430372d613163342d3065356237643238663933360a504f5354202f7061792f372c20636c69656e74', '\x7b22737461747573223a203430322c20226f776e657273686970223a205b5b224f6e6365666c696768742d4f776e6572222c202230303334323336386466363362303364666466353663393762306237643136613530225d2c205b224f6e6365666c696768742d52656164657273222c2022306536663536376162396636626163393734613238333335633138643630656520306536663536376162396636626163393734613238333335633138643630656520686561646572733a62363133363739613038313464396563373732663935643737386333356663352067756573743a3130386438613939623436383264376661363030653434376138353839356263225d5d2c20226c6f636b223a20223936343435343432386465616335333261336563353930313236376431323966227d', 3, '\x66a4a9b02b3fb4df033b2373512bb1ef', 2, 1, false, '2027-01-01 13:35:15.999574+00', NULL, '2027-01-01 14:35:10.414288+00', NULL, NULL, NULL, false, '2027-01-01 13:35:09.999574+00');
INSERT INTO public.onceflight_records VALUES ('\xdd25e7141ae04f391a234a1564d38ee4', '\x6f6e6365666c696768743a20617474656d707473', '\x31656532336538346332626365336365356466396533663933643330633231613866613039646338656230346564356133353737653964666661663163353830', NULL, 2, '\x01010101010101010101010101010101', 1, 1, false, '2027-01-01 13:35:10.383977+00', NULL, 'infinity', 0, '\x3020343136316331323835623963346534383936313235663564666163383435316420313739383831303531302e343136323938', '\x', false, '2027-01-01 13:35:10.383977+00');
INSERT INTO public.onceflight_schema VALUES (2);
SELECT pg_catalog.setval('public.onceflight_epochs', 2, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
