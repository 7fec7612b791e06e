-- {"written_ms": 1799163382422}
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
INSERT INTO public.onceflight_records VALUES ('\xde598adf127d09e01aa24ca9abeaeb11', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030304073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0062cf8444edf92c762fe97ef08b502aa3', 2, '\x9de0eca26cb0f57d2db4c03a0932a675', 1799163379741732, 1, false, '2027-01-05 15:36:49.832761+00', '24:00:00', '2027-01-06 15:36:19.859474+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:19.832762+00');
INSERT INTO public.onceflight_records VALUES ('\x425bd11968d7a9576d6e2bff49fab0b1', '\xf4c062cebd957d46837a48c7aacdfbf1', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030304073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 2, '\x425bd11968d7a9576d6e2bff49fab0b1', 1799163379741733, 1, false, '2027-02-02 15:36:19.849409+00', '24:00:00', '2027-01-06 15:36:19.869241+00', 201, '\x01010013004964656d706f74656e742d5265706c6179656404000000636f70796f6c64', NULL, false, '2027-01-05 15:36:19.849411+00');
INSERT INTO public.onceflight_records VALUES ('\x7b79390acd9f202cc0c18cc06222ccba', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030314073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0129f57b2012bb6b7c9ba11dd4d8898a5a', 2, '\x96ec100311bb4a0099d70073a8f74567', 1799163379741734, 1, false, '2027-01-05 15:36:50.019964+00', '24:00:00', '2027-01-06 15:36:20.04983+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:20.019966+00');
INSERT INTO public.onceflight_records VALUES ('\x340b944f6a2af44db692a621ac67ecc2', '\xfd19ea7a6047602f86f4bd616af9ead6', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030314073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 2, '\x340b944f6a2af44db692a621ac67ecc2', 1799163379741735, 1, false, '2027-02-02 15:36:20.030861+00', '24:00:00', '2027-01-06 15:36:20.057457+00', 201, '\x01010013004964656d706f74656e742d5265706c6179656404000000636f70796f6c64', NULL, false, '2027-01-05 15:36:20.030863+00');
INSERT INTO public.onceflight_records VALUES ('\xbbf121f53f76b2926afdc1474e6e3a98', '\x', '\x663463303632636562643935376434363833376134386337616163646662663136663163306135322d393362652d346430372d613163342d303030303030303030303036', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\xfe908bc181e08285ddcd7fe9952f2294', 1799163379741736, 1, false, '2027-01-05 15:36:50.225763+00', '24:00:00', '2027-01-06 15:36:20.245003+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:20.225764+00');
INSERT INTO public.onceflight_records VALUES ('\x42f5a41eb79ef6d85806af428c598c4c', '\x', '\x666431396561376136303437363032663836663462643631366166396561643636663163306135322d393362652d346430372d613163342d303030303030303030303037', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\xd22ab0a59136023082de1d41eab2af3f', 1799163379741737, 1, false, '2027-01-05 15:36:50.430921+00', '24:00:00', '2027-01-06 15:36:20.45765+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:20.430924+00');
INSERT INTO public.onceflight_records VALUES ('\x3b9617d19d49a7370cb4709201c901f1', '\x', '\x343138383339396564306261653139393939353566373732353836323031313436663163306135322d393362652d346430372d613163342d303030303030303030303038', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\xe529f174260408c3799dfce916416458', 1799163379741738, 1, false, '2027-01-05 15:36:50.681865+00', '24:00:00', '2027-01-06 15:36:20.709479+00', 201, '\x01010013004964656d706f74656e742d5265706c617965643500000063726564656e7469616c732065786563757465642034366132663535386135386462633864623361373362626635383466313036376f6c64', NULL, false, '2027-01-05 15:36:20.681867+00');
INSERT INTO public.onceflight_records VALUES ('\x8bfdecd77128a5da3c097a1e3f26e268', '\x', '\x663463303632636562643935376434363833376134386337616163646662663137', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\x76f62ee4628cfe49a58beea938a5fdd4', 1799163379741739, 1, false, '2027-01-05 15:36:50.921986+00', '24:00:00', '2027-01-06 15:36:20.938436+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:20.921988+00');
INSERT INTO public.onceflight_records VALUES ('\x1f3e3e61c3e1d91d78a2e8525358f7c4', '\x', '\x666431396561376136303437363032663836663462643631366166396561643638', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\xe13ccb7453a4d3415975257dec8a0ed1', 1799163379741740, 1, false, '2027-01-05 15:36:51.145785+00', '24:00:00', '2027-01-06 15:36:21.15761+00', 201, '\x0100006f6c64', NULL, false, '2027-01-05 15:36:21.145787+00');
INSERT INTO public.onceflight_records VALUES ('\xaa2d87c5f2f6bec25436db7fef7224e8', '\x', '\x343138383339396564306261653139393939353566373732353836323031313439', '\x9227168f0c6b7d9ccaabef7ee3e641ee', 2, '\x715b90ef38fff20733e39dca5ea6d334', 1799163379741741, 1, false, '2027-01-05 15:36:51.347918+00', '24:00:00', '2027-01-06 15:36:21.372392+00', 201, '\x01010013004964656d706f74656e742d5265706c617965643500000063726564656e7469616c732065786563757465642034366132663535386135386462633864623361373362626635383466313036376f6c64', NULL, false, '2027-01-05 15:36:21.34792+00');
INSERT INTO public.onceflight_records VALUES ('\x56c67bf49a2eb2a242b108f4a0217e7a', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030394073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0129f57b2012bb6b7c9ba11dd4d8898a5a', 2, '\xc9faf1fe63f4f5bf93b550a7b82d97a4', 1799163379741742, 1, false, '2027-01-05 15:36:51.519285+00', '24:00:00', '2027-01-06 15:36:21.541224+00', 201, '\x0100006f6c64206f6620416461', NULL, false, '2027-01-05 15:36:21.519287+00');
INSERT INTO public.onceflight_records VALUES ('\xee404352b530b7645f5dc128483fe16b', '\xfd19ea7a6047602f86f4bd616af9ead6', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030394073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 2, '\xee404352b530b7645f5dc128483fe16b', 1799163379741743, 1, false, '2027-02-02 15:36:21.527175+00', '24:00:00', '2027-01-06 15:36:21.544068+00', 201, '\x01010013004964656d706f74656e742d5265706c6179656404000000636f70796f6c64206f6620416461', NULL, false, '2027-01-05 15:36:21.527177+00');
INSERT INTO public.onceflight_records VALUES ('\x971177034e0eeb45951a9605e265a551', '\x34ba02f87f3c1b3a81e140aa088014ce', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030394073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 2, '\x07d9ebd12df568ea4379baa531684c60', 1799163379741744, 1, false, '2027-01-05 15:36:51.739085+00', '24:00:00', '2027-01-06 15:36:21.769424+00', 201, '\x0100006f6c64206f6620426f62', NULL, false, '2027-01-05 15:36:21.739086+00');
INSERT INTO public.onceflight_records VALUES ('\xd115b6491c438c1ecfe435e05d073415', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030324073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0062cf8444edf92c762fe97ef08b502aa3', 1, '\xc20b5303180399423600a5a15206ea04', 1799163379741745, 1, false, '2027-01-05 15:36:51.899635+00', '24:00:00', '2027-01-06 15:36:51.899637+00', NULL, NULL, NULL, false, '2027-01-05 15:36:21.899637+00');
INSERT INTO public.onceflight_records VALUES ('\x1b614f129684784c5bf5ddcd840c153e', '\xf4c062cebd957d46837a48c7aacdfbf1', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030324073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 1, '\x1b614f129684784c5bf5ddcd840c153e', 1799163379741746, 1, false, '2027-02-02 15:36:21.905807+00', '24:00:00', '2027-02-03 15:36:21.905808+00', NULL, NULL, NULL, false, '2027-01-05 15:36:21.905809+00');
INSERT INTO public.onceflight_records VALUES ('\x5aa6b811a44e5ed4f1cd95e37a9e9fb6', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030334073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0129f57b2012bb6b7c9ba11dd4d8898a5a', 1, '\x5e19d4e7ab90158ad9116731c0a597ff', 1799163379741747, 1, false, '2027-01-05 15:36:52.025201+00', '24:00:00', '2027-01-06 15:36:52.025203+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.025203+00');
INSERT INTO public.onceflight_records VALUES ('\xbdde723b9577a58c4f8fc4b3852c21f9', '\xfd19ea7a6047602f86f4bd616af9ead6', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030334073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 1, '\xbdde723b9577a58c4f8fc4b3852c21f9', 1799163379741748, 1, false, '2027-02-02 15:36:22.03706+00', '24:00:00', '2027-02-03 15:36:22.037062+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.037062+00');
INSERT INTO public.onceflight_records VALUES ('\x4b7a8520da2557fdae4fb2b591aa0382', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030344073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0062cf8444edf92c762fe97ef08b502aa3', 1, '\x9d804292924e9f16b04267fc260e4162', 1799163379741749, 1, false, '2027-01-05 15:36:52.194195+00', NULL, 'infinity', NULL, NULL, NULL, false, '2027-01-05 15:36:22.194197+00');
INSERT INTO public.onceflight_records VALUES ('\xe1f495f177471fe9584d7f8638290d18', '\xf4c062cebd957d46837a48c7aacdfbf1', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030344073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 1, '\xe1f495f177471fe9584d7f8638290d18', 1799163379741750, 1, false, '2027-02-02 15:36:22.210863+00', '24:00:00', '2027-02-03 15:36:22.210866+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.210866+00');
INSERT INTO public.onceflight_records VALUES ('\x14ce20f45440f8a6c8f20c96b6c2a0c3', '\x006f6e6365666c696768743a206e6f746573a557d5495e792830d85b78941714346c', '\x4b7a8520da2557fdae4fb2b591aa0382', '\xf60d3d6b00000000746865206f7574636f6d65206f6620746865207265717565737420746f2073686f702e6578616d706c652f6f726465727320697320756e6b6e6f776e', 1, '\x9d804292924e9f16b04267fc260e4162', 1799163379741751, 1, false, '2028-01-06 15:36:22.212054+00', '00:00:00', '2028-01-06 15:36:22.212055+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.212055+00');
INSERT INTO public.onceflight_records VALUES ('\x08f8bb1ea285889b1a20fc3d40c0ac91', '\x4188399ed0bae1999955f77258620114', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030354073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c0129f57b2012bb6b7c9ba11dd4d8898a5a', 1, '\x33a9ec1aa229ebf6040705c55f79647c', 1799163379741752, 1, false, '2027-01-05 15:36:52.369502+00', NULL, 'infinity', NULL, NULL, NULL, false, '2027-01-05 15:36:22.369503+00');
INSERT INTO public.onceflight_records VALUES ('\x03464111a462015e361903ed1356e946', '\xfd19ea7a6047602f86f4bd616af9ead6', '\x36663163306135322d393362652d346430372d613163342d3030303030303030303030354073686f702e6578616d706c65', '\x027af659c9aab4973f32123a5466ad0c', 1, '\x03464111a462015e361903ed1356e946', 1799163379741753, 1, false, '2027-02-02 15:36:22.381992+00', '24:00:00', '2027-02-03 15:36:22.381994+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.381994+00');
INSERT INTO public.onceflight_records VALUES ('\xaa4008501b860e8e6159086a908a78e9', '\x006f6e6365666c696768743a206e6f746573a557d5495e792830d85b78941714346c', '\x08f8bb1ea285889b1a20fc3d40c0ac91', '\xf60d3d6b00000000746865206f7574636f6d65206f6620746865207265717565737420746f2073686f702e6578616d706c652f6f726465727320697320756e6b6e6f776e2c207573657220616461', 1, '\x33a9ec1aa229ebf6040705c55f79647c', 1799163379741754, 1, false, '2028-01-06 15:36:22.384071+00', '00:00:00', '2028-01-06 15:36:22.384072+00', NULL, NULL, NULL, false, '2027-01-05 15:36:22.384072+00');
INSERT INTO public.onceflight_schema VALUES (2);
SELECT pg_catalog.setval('public.onceflight_epochs', 1799163379741754, true);
ALTER TABLE ONLY public.onceflight_records
    ADD CONSTRAINT onceflight_records_pkey PRIMARY KEY (id);
CREATE INDEX onceflight_records_by_expiry ON public.onceflight_records USING btree (expires_at);
CREATE INDEX onceflight_records_by_scope ON public.onceflight_records USING btree (scope, id);
