-- {"written_ms": 1798367849156, "finished_key": "9257bb65-19c4-48ac-b1db-6ab8fe35e103", "unfinished_key": "ab03c598-8075-4327-9879-37fd9e7bf515"}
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
INSERT INTO public.onceflight_records VALUES ('\xfdd888907c030e9fe318a50b0eebe61c', '\x6f6e6365666c696768743a20617474656d707473', '\x73616c74', NULL, 2, '\x6291f065950b5992603bb257c0f3d176', 1, 1, false, '2026-12-27 10:37:26.510796+00', NULL, 'infinity', 0, '\x84795419f8f5df5804dc96c2c49c79b1', '\x', false, '2026-12-27 10:37:26.510796+00');
INSERT INTO public.onceflight_records VALUES ('\xc69c52aa7a561aec9b89635d15aff475', '\x6f6e6365666c696768743a207265717565737473', '\x636137303934363530353133326166643033373832363661353638346632656166697273740a504f5354202f7061792f372c20636c69656e74', '\x7df9f205109fc02026f448599fc705f5', 2, '\x6291f065950b5992603bb257c0f3d176', 2, 1, false, '2026-12-27 10:37:32.575677+00', NULL, '2027-01-26 10:37:26.676751+00', 201, '\x0102000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d3812004f6e6365666c696768742d526561646572736a000000363962336139643864643030383237613930623234373234336265336638333220363962336139643864643030383237613930623234373234336265336638333220686561646572733a62363133363739613038313464396563373732663935643737386333356663356f6c64', NULL, false, '2026-12-27 10:37:26.575677+00');
INSERT INTO public.onceflight_records VALUES ('\xdd25e7141ae04f391a234a1564d38ee4', '\x6f6e6365666c696768743a20617474656d707473', '\x31656532336538346332626365336365356466396533663933643330633231613866613039646338656230346564356133353737653964666661663163353830', NULL, 2, '\x01010101010101010101010101010101', 1, 1, false, '2026-12-27 10:37:26.66118+00', NULL, 'infinity', 0, '\x3120346162643336623762343561346663376133343137326461633862383661363120313739383336373834362e363737383935', '\x', false, '2026-12-27 10:37:26.66118+00');
INSERT INTO public.onceflight_records VALUES ('\xa16146719c915c7f0b47a73e8ffc57f8', '\x6f6e6365666c696768743a207369676e706f737473', '\x393530323164613534643136623634653163613433383735303739363731366536663163306135322d393362652d346430372d613163342d306535623764323866393336', NULL, 2, '\xf49bbd284270e17718bd639148eb9e42', 3, 1, false, '2026-12-27 10:37:26.719997+00', NULL, '2027-02-25 11:37:26.721581+00', 0, '\xd2098333c35e8bc001b22b94015a5f23', '\x', false, '2026-12-27 10:37:26.719997+00');
INSERT INTO public.onceflight_records VALUES ('\xd2098333c35e8bc001b22b94015a5f23', '\x6f6e6365666c696768743a207265717565737473', '\x393530323164613534643136623634653163613433383735303739363731366536663163306135322d393362652d346430372d613163342d3065356237643238663933360a504f5354202f6c6f67696e2c20636c69656e74', '\x7df9f205109fc02026f448599fc705f5', 2, '\xf49bbd284270e17718bd639148eb9e42', 3, 1, false, '2026-12-27 10:37:32.721473+00', NULL, '2027-01-26 10:37:26.7472+00', 201, '\x0105000c00436f6e74656e742d5479706518000000746578742f68746d6c3b20636861727365743d7574662d380a005365742d436f6f6b6965120000007369643d7365636f6e643b20506174683d2f10004f6e6365666c696768742d4f776e6572220000003030376363626238646334386265316266306164613833613163313232633739636612004f6e6365666c696768742d526561646572736a000000613936373761663030636565333430626432656632656365623731343634656420643439626133373762656662303038633761376531376335356230306131323420686561646572733a623631333637396130383134643965633737326639356437373863333566633511006f6e6365666c696768742d636c69656e742000000035633732343437383031346664643637393763393863653734323132346431626f6c64', NULL, false, '2026-12-27 10:37:26.721473+00');
INSERT INTO public.onceflight_records VALUES ('\x964454428deac532a3ec5901267d129f', '\x6f6e6365666c696768743a206c6f636b73', '\x6f726465722037', NULL, 1, '\x8e680acd681d5534ab8c59577b30d8b0', 4, 1, false, '2026-12-27 10:37:33.770757+00', NULL, 'infinity', NULL, NULL, '\x72504f5354202f7061792f372c20636c69656e74', false, '2026-12-27 10:37:27.770757+00');
INSERT INTO public.onceflight_records VALUES ('\x728c7e541f56ab901a65b67aefba1de1', '\x6f6e6365666c696768743a206c6f636b73', '\x70617263656c2037', NULL, 1, '\xafa17739728b2fd484a58e4320ad0635', 5, 1, false, '2026-12-27 10:37:35.027401+00', NULL, 'infinity', NULL, NULL, '\x68504f5354202f736869702f372c20636c69656e74', false, '2026-12-27 10:37:29.027402+00');
INSERT INTO public.onceflight_schema VALUES (2);
SELECT pg_catalog.setval('public.onceflight_epochs', 5, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
