CREATE TABLE public.behind (
    id bytea NOT NULL,
    body bytea,
    stamp bigint DEFAULT 0 NOT NULL,
    client_flags bigint DEFAULT 0 NOT NULL
);
CREATE TABLE public.refused (
    key bytea NOT NULL,
    value bytea,
    version bigint NOT NULL,
    client_flags bigint NOT NULL,
    error text NOT NULL,
    rejected_at timestamp with time zone DEFAULT now() NOT NULL,
    key_hash bytea GENERATED ALWAYS AS (sha256(key)) STORED NOT NULL
);
CREATE TABLE public.stock (
    id integer NOT NULL,
    amount integer,
    version bigint
);
CREATE TABLE public.through (
    key text NOT NULL COLLATE pg_catalog."C",
    value text,
    version bigint DEFAULT 0 NOT NULL,
    client_flags bigint DEFAULT 0 NOT NULL,
    CONSTRAINT through_value_check CHECK ((value <> 'bad'::text))
);
INSERT INTO public.behind (id, body, stamp, client_flags) VALUES ('\x6f6c64', '\x31', 1782579200558891008, 0);
INSERT INTO public.behind (id, body, stamp, client_flags) VALUES ('\x676f6e65', '\x31', 1782579200559939584, 0);
INSERT INTO public.behind (id, body, stamp, client_flags) VALUES ('\xff', '\x00ff0d0a', 1782579200568328192, 0);
INSERT INTO public.refused (key, value, version, client_flags, error, rejected_at) VALUES ('\x743a72656a6563746564', '\x626164', 1782579200574619648, 0, 'new row for relation "through" violates check constraint "through_value_check" (SQLSTATE 23514)', '2027-01-04 11:34:36.550629+00');
INSERT INTO public.stock (id, amount, version) VALUES (7, 42, 1782579200564133888);
INSERT INTO public.through (key, value, version, client_flags) VALUES ('t:text', 'héllo', 1782579200543162368, 0);
INSERT INTO public.through (key, value, version, client_flags) VALUES ('t:flags', 'f', 1782579200568328257, 4294967295);
INSERT INTO public.through (key, value, version, client_flags) VALUES ('t:gone', NULL, 1782579200571473984, 0);
ALTER TABLE ONLY public.behind
    ADD CONSTRAINT behind_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.refused
    ADD CONSTRAINT refused_pkey PRIMARY KEY (key_hash, version);
ALTER TABLE ONLY public.stock
    ADD CONSTRAINT stock_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.through
    ADD CONSTRAINT through_pkey PRIMARY KEY (key);
