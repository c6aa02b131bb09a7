SELECT pg_catalog.set_config('search_path', '', false);
CREATE FUNCTION public.conveyor_state_count() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ BEGIN IF TG_OP = 'TRUNCATE' THEN UPDATE conveyor_state_versions SET version = version + 1; ELSE INSERT INTO conveyor_state_versions SELECT DISTINCT stage, 1 FROM changed ON CONFLICT (stage) DO UPDATE SET version = conveyor_state_versions.version + 1; END IF; RETURN NULL; END $$;
CREATE FUNCTION public.conveyor_state_note() RETURNS trigger
    LANGUAGE plpgsql
    AS $$ DECLARE one record; latest bigint; new_made bigint; BEGIN IF TG_OP = 'DELETE' THEN one := old; ELSE one := new; END IF; SELECT number, made INTO latest, new_made FROM conveyor_state_marks WHERE stage = one.stage ORDER BY number DESC LIMIT 1; IF latest IS NULL THEN RETURN NULL; END IF; IF TG_OP = 'DELETE' THEN DELETE FROM conveyor_state_changes WHERE stage = one.stage AND name = one.name AND key = one.key AND start = one.start AND made = latest; ELSE PERFORM 1 FROM conveyor_state_changes WHERE stage = one.stage AND name = one.name AND key = one.key AND start = one.start AND changed = latest; END IF; IF FOUND THEN RETURN NULL; END IF; INSERT INTO conveyor_state_changes VALUES (one.stage, one.name, one.key, one.start, CASE TG_OP WHEN 'INSERT' THEN new_made ELSE 0 END, latest) ON CONFLICT (stage, name, key, start) DO UPDATE SET changed = excluded.changed; RETURN NULL; END $$;
CREATE TABLE public.conveyor_outputs (
    stage text NOT NULL,
    first bytea NOT NULL,
    last bytea,
    answers bytea
);
CREATE TABLE public.conveyor_state (
    stage text NOT NULL,
    name text NOT NULL,
    key text NOT NULL,
    start bigint NOT NULL,
    until bigint,
    value text
);
CREATE TABLE public.conveyor_state_changes (
    stage text NOT NULL,
    name text NOT NULL,
    key text NOT NULL,
    start bigint NOT NULL,
    made bigint,
    changed bigint
);
CREATE TABLE public.conveyor_state_commits (
    stage text NOT NULL,
    version bigint NOT NULL,
    before bigint,
    changed text
);
CREATE TABLE public.conveyor_state_marks (
    stage text NOT NULL,
    number bigint NOT NULL,
    made bigint,
    mark text
);
CREATE TABLE public.conveyor_state_versions (
    stage text NOT NULL,
    version bigint
);
CREATE TABLE public.conveyor_written (
    stage text NOT NULL,
    first bytea NOT NULL,
    next bytea
);
CREATE TABLE public.items (
    id text
);
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb64', '\x0bdd06992dda927153d071fec7b1eb65', '\x0200000000000000000000000100000000000000a0000000d9000000129a010a83017b2273616c65223a31322c22746f74616c223a34322c2270726576696f7573223a7b227072696365223a2231302e3530222c2268616c66223a352e307d2c22686973746f7279223a5b302c322c342c362c382c31302c31325d2c22646967697473223a7b2230223a322c2232223a322c2234223a312c2236223a312c2238223a317d7d12037465611a056f726465722a0608d0f7d6ca061a0100129e010a83017b2273616c65223a31332c22746f74616c223a34392c2270726576696f7573223a7b227072696365223a2231312e3530222c2268616c66223a352e357d2c22686973746f7279223a5b312c332c352c372c392c31312c31335d2c22646967697473223a7b2231223a322c2233223a322c2235223a312c2237223a312c2239223a317d7d12054bc3a473651a077061796d656e742a06088cf8d6ca0612320a187b226f72646572223a382c227061796d656e74223a31337d12054bc3a473651a077061796d656e742a06088cf8d6ca061a020000');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb66', '\x0bdd06992dda927153d071fec7b1eb66', '\x010000000000000000000000a3000000129d010a86017b2273616c65223a31342c22746f74616c223a35362c2270726576696f7573223a7b227072696365223a2231322e3530222c2268616c66223a362e307d2c22686973746f7279223a5b302c322c342c362c382c31302c31322c31345d2c22646967697473223a7b2230223a322c2232223a322c2234223a322c2236223a312c2238223a317d7d12037465611a056f726465722a0608c8f8d6ca061a0100');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb67', '\x0bdd06992dda927153d071fec7b1eb67', '\x010000000000000000000000dd00000012a1010a86017b2273616c65223a31352c22746f74616c223a36342c2270726576696f7573223a7b227072696365223a2231332e3530222c2268616c66223a362e357d2c22686973746f7279223a5b312c332c352c372c392c31312c31332c31355d2c22646967697473223a7b2231223a322c2233223a322c2235223a322c2237223a312c2239223a317d7d12054bc3a473651a077061796d656e742a060884f9d6ca0612330a197b226f72646572223a31302c227061796d656e74223a31357d12054bc3a473651a077061796d656e742a060884f9d6ca061a020000');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb68', '\x0bdd06992dda927153d071fec7b1eb68', '\x010000000000000000000000a600000012a0010a89017b2273616c65223a31362c22746f74616c223a37322c2270726576696f7573223a7b227072696365223a2231342e3530222c2268616c66223a372e307d2c22686973746f7279223a5b302c322c342c362c382c31302c31322c31342c31365d2c22646967697473223a7b2230223a322c2232223a322c2234223a322c2236223a322c2238223a317d7d12037465611a056f726465722a0608c0f9d6ca061a0100');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb69', '\x0bdd06992dda927153d071fec7b1eb69', '\x010000000000000000000000e000000012a4010a89017b2273616c65223a31372c22746f74616c223a38312c2270726576696f7573223a7b227072696365223a2231352e3530222c2268616c66223a372e357d2c22686973746f7279223a5b312c332c352c372c392c31312c31332c31352c31375d2c22646967697473223a7b2231223a322c2233223a322c2235223a322c2237223a322c2239223a317d7d12054bc3a473651a077061796d656e742a0608fcf9d6ca0612330a197b226f72646572223a31322c227061796d656e74223a31377d12054bc3a473651a077061796d656e742a0608fcf9d6ca061a020000');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb6a', '\x0bdd06992dda927153d071fec7b1eb6b', '\x0200000000000000000000000100000000000000a9000000e400000012a3010a8c017b2273616c65223a31382c22746f74616c223a39302c2270726576696f7573223a7b227072696365223a2231362e3530222c2268616c66223a382e307d2c22686973746f7279223a5b302c322c342c362c382c31302c31322c31342c31362c31385d2c22646967697473223a7b2230223a322c2232223a322c2234223a322c2236223a322c2238223a327d7d12037465611a056f726465722a0608b8fad6ca061a010012a8010a8d017b2273616c65223a31392c22746f74616c223a3130302c2270726576696f7573223a7b227072696365223a2231372e3530222c2268616c66223a382e357d2c22686973746f7279223a5b312c332c352c372c392c31312c31332c31352c31372c31395d2c22646967697473223a7b2231223a322c2233223a322c2235223a322c2237223a322c2239223a327d7d12054bc3a473651a077061796d656e742a0608f4fad6ca0612330a197b226f72646572223a31342c227061796d656e74223a31397d12054bc3a473651a077061796d656e742a0608f4fad6ca061a020000');
INSERT INTO public.conveyor_outputs VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb6c', '\x0bdd06992dda927153d071fec7b1eb6d', '\x0200000000000000000000000100000000000000ad000000e700000012a7010a90017b2273616c65223a32302c22746f74616c223a3131302c2270726576696f7573223a7b227072696365223a2231382e3530222c2268616c66223a392e307d2c22686973746f7279223a5b302c322c342c362c382c31302c31322c31342c31362c31382c32305d2c22646967697473223a7b2230223a332c2232223a322c2234223a322c2236223a322c2238223a327d7d12037465611a056f726465722a0608b0fbd6ca061a010012ab010a90017b2273616c65223a32312c22746f74616c223a3132312c2270726576696f7573223a7b227072696365223a2231392e3530222c2268616c66223a392e357d2c22686973746f7279223a5b312c332c352c372c392c31312c31332c31352c31372c31392c32315d2c22646967697473223a7b2231223a332c2233223a322c2235223a322c2237223a322c2239223a327d7d12054bc3a473651a077061796d656e742a0608ecfbd6ca0612330a197b226f72646572223a31362c227061796d656e74223a32317d12054bc3a473651a077061796d656e742a0608ecfbd6ca061a020000');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 1, 9223372036854775807, '0');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '0', 0, 1767226500000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 1, 9223372036854775807, '1');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '1', 0, 1767226560000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 2, 9223372036854775807, '2');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '6', 0, 1767226860000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '2', 0, 1767226620000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 5, 9223372036854775807, '9');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 2, 9223372036854775807, '3');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '3', 0, 1767226680000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '9', 0, 1767227040000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 0, 9223372036854775807, '[11,true]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[3]', 1767225780000000, 1767225780000001, '[{"n":3,"partition":"only"},0,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 3, 9223372036854775807, '4');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '4', 0, 1767226740000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[2]', 1767225720000000, 1767226020000001, '[{"n":2,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[2]', 1767226020000000, 1767226020000001, '[{"n":7,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', '', '', 0, 1767225775000000, '');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 3, 9223372036854775807, '5');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '5', 0, 1767226800000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '8', 0, 1767226980000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767225600000000, 1767226200000000, '20');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767225000000000, 1767226200000000, '20');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[0]', 1767225600000000, 1767225900000001, '[{"n":0,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 65687698091567, 9223372036854775807, '[["4",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[0]', 1767225900000000, 1767225900000001, '[{"n":5,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767225600000000, 1767226200000000, '25');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 4, 9223372036854775807, '6');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 4, 9223372036854775807, '7');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '7', 0, 1767226920000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 5, 9223372036854775807, '8');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 200649001100767, 9223372036854775807, '[["8",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767225000000000, 1767226200000000, '25');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 94617652484988, 9223372036854775807, '[["2",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[4]', 1767225840000000, 1767226140000001, '[{"n":4,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 194273103997349, 9223372036854775807, '[["0",3]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[1]', 1767225960000000, 1767226260000001, '[{"n":6,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 133557628364235, 9223372036854775807, '[["9",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows session 5m', '"tea"', 1767225600000000, 1767227100000000, '110');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 23040055896219, 9223372036854775807, '[["3",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 0, 9223372036854775807, '[11,true]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 89899253345066, 9223372036854775807, '[["6",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 168867118739094, 9223372036854775807, '[["5",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 251101143293129, 9223372036854775807, '[["1",3]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 147573059997028, 9223372036854775807, '[["7",2]]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767225600000000, 1767226800000000, '90');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'totals', '"Käse"', 0, 9223372036854775807, '121');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'totals', '"tea"', 0, 9223372036854775807, '110');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[4]', 1767226140000000, 1767226140000001, '[{"n":9,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 6, 9223372036854775807, '10');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '10', 0, 1767227100000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 6, 9223372036854775807, '11');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '11', 0, 1767227160000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[1]', 1767226260000000, 1767226260000001, '[{"n":11,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 7, 9223372036854775807, '12');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '12', 0, 1767227220000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[2]', 1767226320000000, 1767226620000001, '[{"n":12,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 7, 9223372036854775807, '13');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '13', 0, 1767227280000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[2]', 1767226620000000, 1767226620000001, '[{"n":17,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[3]', 1767226080000000, 1767226380000001, '[{"n":8,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[3]', 1767226380000000, 1767226380000001, '[{"n":13,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 8, 9223372036854775807, '14');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '14', 0, 1767227340000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 10, 9223372036854775807, '18');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '18', 0, 1767227580000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 8, 9223372036854775807, '15');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '15', 0, 1767227400000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[4]', 1767226440000000, 1767226740000001, '[{"n":14,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[4]', 1767226740000000, 1767226740000001, '[{"n":19,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 11, 9223372036854775807, '20');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[0]', 1767226200000000, 1767226500000001, '[{"n":10,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[0]', 1767226500000000, 1767226500000001, '[{"n":15,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 9, 9223372036854775807, '16');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '16', 0, 1767227460000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[0]', 1767226800000000, 1767227100000001, '[{"n":20,"partition":"only"},0,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 11, 9223372036854775807, '21');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 9, 9223372036854775807, '17');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '17', 0, 1767227520000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'previous', '["S8Okc2U=",1]', 0, 1767831660000000, '{"price":"21.50","half":10.5}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'previous', '["dGVh",1]', 0, 1767831600000000, '{"price":"20.50","half":10.0}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '21', 0, 1767227760000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767226200000000, 1767226800000000, '70');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[3]', 1767226680000000, 1767226980000001, '[{"n":18,"partition":"only"},0,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 10, 9223372036854775807, '19');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '19', 0, 1767227640000000, '{"of":"S8Okc2U="}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767226200000000, 1767226800000000, '75');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767225600000000, 1767226800000000, '100');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '20', 0, 1767227700000000, '{"of":"dGVh"}');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767226800000000, 1767227400000000, '20');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767226200000000, 1767227400000000, '90');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767226800000000, 1767228000000000, '20');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767226800000000, 1767227400000000, '21');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767226200000000, 1767227400000000, '96');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767226800000000, 1767228000000000, '21');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'windows session 5m', '"Käse"', 1767225660000000, 1767227160000000, '121');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[1]', 1767226560000000, 1767226860000001, '[{"n":16,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[1]', 1767226860000000, 1767226860000001, '[{"n":21,"partition":"only"},1,0]');
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 5, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 200649001100767, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '8', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767225600000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767225000000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767225600000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows session 5m', '"tea"', 1767225600000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[3]', 1767226080000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'totals', '"tea"', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'previous', '["dGVh",1]', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 5, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 133557628364235, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '9', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767225600000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767225000000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767225600000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows session 5m', '"Käse"', 1767225660000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[4]', 1767225840000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'totals', '"Käse"', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'previous', '["S8Okc2U=",1]', 0, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[4]', 1767226140000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 6, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 194273103997349, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '10', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767226200000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767226200000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[0]', 1767226200000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 6, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 251101143293129, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '11', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767226200000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767226200000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[1]', 1767225960000000, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[1]', 1767226260000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 7, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 94617652484988, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '12', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[2]', 1767226320000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 7, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 23040055896219, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '13', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[3]', 1767226380000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 8, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 65687698091567, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '14', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[4]', 1767226440000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 8, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 168867118739094, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '15', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[0]', 1767226500000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 9, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"tea"', 89899253345066, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '16', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[1]', 1767226560000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 9, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'maps digits', '"Käse"', 147573059997028, 0, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '17', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[2]', 1767226620000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 10, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '18', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[3]', 1767226680000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 10, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '19', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[4]', 1767226740000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"tea"', 11, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '20', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"tea"', 1767226800000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"tea"', 1767226800000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment left', '[0]', 1767226800000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'lists history', '"Käse"', 11, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'timers reminders', '21', 0, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 10m', '"Käse"', 1767226800000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'windows 20m every 10m', '"Käse"', 1767226800000000, 6, 6);
INSERT INTO public.conveyor_state_changes VALUES ('default/postgresql-state@1798420887390/update', 'join order payment right', '[1]', 1767226860000000, 6, 6);
INSERT INTO public.conveyor_state_marks VALUES ('default/postgresql-state@1798420887390/update', 4, 4, '79a3b9b721bb31e07d2f2e9d');
INSERT INTO public.conveyor_state_marks VALUES ('default/postgresql-state@1798420887390/update', 6, 6, 'fb1c644c10dcf16e77dce83b');
INSERT INTO public.conveyor_state_versions VALUES ('default/postgresql-state@1798420887390/update', 227);
INSERT INTO public.conveyor_state_versions VALUES ('default/postgresql-state@1798420887390/update (rests)', 3);
INSERT INTO public.conveyor_written VALUES ('', '\x00000000000000002b8e4709988eda43', '\x00000000000000002b8e4709988eda44');
INSERT INTO public.conveyor_written VALUES ('default/postgresql-state@1798420887390/update', '\x74e869d0a91b068dcd5f2a756a7ca47d', '\x74e869d0a91b068dcd5f2a756a7ca48a');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x39fb8e34f9a7de9ef895c3155b6e21f9', '\x39fb8e34f9a7de9ef895c3155b6e21fa');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1cb405c4ab483561b89', '\x76f93751c38fe1cb405c4ab48356238a');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1d3405c4ab483561b89', '\x76f93751c38fe1d3405c4ab483561b8d');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1d7fbcbfa728b27026b', '\x76f93751c38fe1d7fbcbfa728b27026c');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1cffbcbfa728b27026b', '\x76f93751c38fe1cffbcbfa728b27026c');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1d02862440df6922c71', '\x76f93751c38fe1d02862440df6922c72');
INSERT INTO public.conveyor_written VALUES ('default/postgresql-state@1798420887390/update', '\x74e869d0a91b0695cd5f2a756a7ca47d', '\x74e869d0a91b0695cd5f2a756a7ca47e');
INSERT INTO public.conveyor_written VALUES ('default/postgresql-state@1798420887390/update', '\x0bdd06992dda927153d071fec7b1eb64', '\x0bdd06992dda927153d071fec7b1eb6e');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x0149b22057cd2190513c1c3648eb43b9', '\x0149b22057cd2190513c1c3648eb43c6');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x76f93751c38fe1c7405c4ab483561b8e', '\x76f93751c38fe1c7405c4ab483561b96');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x147cb0e0f483d9d617eed467c4c7e0fc', '\x147cb0e0f483d9d617eed467c4c7e0fd');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x147cb0e0f483d9d617eed467c4c7e0ff', '\x147cb0e0f483d9d617eed467c4c7e100');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x39fb8e34f9a7de9af895c3155b6e2202', '\x39fb8e34f9a7de9af895c3155b6e2204');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x39fb8e34f9a7de9af895c3155b6e2205', '\x39fb8e34f9a7de9af895c3155b6e2207');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x39fb8e34f9a7de9af895c3155b6e2208', '\x39fb8e34f9a7de9af895c3155b6e220a');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x147cb0e0f483d9d617eed467c4c7e102', '\x147cb0e0f483d9d617eed467c4c7e103');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x0149b22057cd21990cabcbf450bc2a9b', '\x0149b22057cd21990cabcbf450bc2a9c');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x0149b22057cd21993942158fbc2754a1', '\x0149b22057cd21993942158fbc2754a2');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x363362ac6f2b5346a25e8093bfaa1fa9', '\x363362ac6f2b5346a25e8093bfaa1fab');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x363362ac6f2b5346a25e8093bfaa1fac', '\x363362ac6f2b5346a25e8093bfaa1fae');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x363362ac6f2b5346a25e8093bfaa1faf', '\x363362ac6f2b5346a25e8093bfaa1fb1');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x57d90c32b1b87e096dbc3e4f463ff4f7', '\x57d90c32b1b87e096dbc3e4f463ff4f8');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x57d90c32b1b87e096dbc3e4f463ff4fa', '\x57d90c32b1b87e096dbc3e4f463ff4fb');
INSERT INTO public.conveyor_written VALUES ('default/sinks@1798420887390/postgresql', '\x57d90c32b1b87e096dbc3e4f463ff4fd', '\x57d90c32b1b87e096dbc3e4f463ff4fe');
INSERT INTO public.items VALUES ('north-1-0');
INSERT INTO public.items VALUES ('north-2-0');
INSERT INTO public.items VALUES ('north-2-1');
INSERT INTO public.items VALUES ('south-1-0');
INSERT INTO public.items VALUES ('south-2-0');
INSERT INTO public.items VALUES ('south-2-1');
INSERT INTO public.items VALUES ('north-4-0');
INSERT INTO public.items VALUES ('north-5-0');
INSERT INTO public.items VALUES ('north-5-1');
INSERT INTO public.items VALUES ('north-7-0');
INSERT INTO public.items VALUES ('south-4-0');
INSERT INTO public.items VALUES ('south-5-0');
INSERT INTO public.items VALUES ('south-5-1');
INSERT INTO public.items VALUES ('south-7-0');
INSERT INTO public.items VALUES ('north-8-0');
INSERT INTO public.items VALUES ('north-8-1');
INSERT INTO public.items VALUES ('north-10-0');
INSERT INTO public.items VALUES ('north-11-0');
INSERT INTO public.items VALUES ('north-11-1');
INSERT INTO public.items VALUES ('south-8-0');
INSERT INTO public.items VALUES ('south-8-1');
INSERT INTO public.items VALUES ('south-10-0');
INSERT INTO public.items VALUES ('south-11-0');
INSERT INTO public.items VALUES ('south-11-1');
INSERT INTO public.items VALUES ('north-13-0');
INSERT INTO public.items VALUES ('north-14-0');
INSERT INTO public.items VALUES ('north-14-1');
INSERT INTO public.items VALUES ('north-16-0');
INSERT INTO public.items VALUES ('north-17-0');
INSERT INTO public.items VALUES ('north-17-1');
INSERT INTO public.items VALUES ('north-19-0');
INSERT INTO public.items VALUES ('north-20-0');
INSERT INTO public.items VALUES ('north-20-1');
INSERT INTO public.items VALUES ('south-13-0');
INSERT INTO public.items VALUES ('south-14-0');
INSERT INTO public.items VALUES ('south-14-1');
INSERT INTO public.items VALUES ('south-16-0');
INSERT INTO public.items VALUES ('south-17-0');
INSERT INTO public.items VALUES ('south-17-1');
INSERT INTO public.items VALUES ('south-19-0');
INSERT INTO public.items VALUES ('south-20-0');
INSERT INTO public.items VALUES ('south-20-1');
ALTER TABLE ONLY public.conveyor_outputs
    ADD CONSTRAINT conveyor_outputs_pkey PRIMARY KEY (stage, first);
ALTER TABLE ONLY public.conveyor_state_changes
    ADD CONSTRAINT conveyor_state_changes_pkey PRIMARY KEY (stage, name, key, start);
ALTER TABLE ONLY public.conveyor_state_commits
    ADD CONSTRAINT conveyor_state_commits_pkey PRIMARY KEY (stage, version);
ALTER TABLE ONLY public.conveyor_state_marks
    ADD CONSTRAINT conveyor_state_marks_pkey PRIMARY KEY (stage, number);
ALTER TABLE ONLY public.conveyor_state
    ADD CONSTRAINT conveyor_state_pkey PRIMARY KEY (stage, name, key, start);
ALTER TABLE ONLY public.conveyor_state_versions
    ADD CONSTRAINT conveyor_state_versions_pkey PRIMARY KEY (stage);
ALTER TABLE ONLY public.conveyor_written
    ADD CONSTRAINT conveyor_written_pkey PRIMARY KEY (stage, first);
CREATE INDEX conveyor_state_until ON public.conveyor_state USING btree (stage, name, until) WHERE (until IS NOT NULL);
CREATE TRIGGER conveyor_state_counts_delete AFTER DELETE ON public.conveyor_state REFERENCING OLD TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION public.conveyor_state_count();
CREATE TRIGGER conveyor_state_counts_insert AFTER INSERT ON public.conveyor_state REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION public.conveyor_state_count();
CREATE TRIGGER conveyor_state_counts_truncate AFTER TRUNCATE ON public.conveyor_state FOR EACH STATEMENT EXECUTE FUNCTION public.conveyor_state_count();
CREATE TRIGGER conveyor_state_counts_update AFTER UPDATE ON public.conveyor_state REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION public.conveyor_state_count();
CREATE TRIGGER conveyor_state_noted AFTER INSERT OR DELETE OR UPDATE ON public.conveyor_state FOR EACH ROW EXECUTE FUNCTION public.conveyor_state_note();
