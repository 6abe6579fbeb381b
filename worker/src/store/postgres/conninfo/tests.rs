//! Tests of the parsing alone. `super::super::tests::libpq` compares whole logins with those of psql.

use proptest::prelude::*;

use super::*;

fn parse(text: &str, variables: &[(&str, &str)]) -> Result<Conninfo, String> {
    let variables = [variables, &[("HOME", "/nowhere"), ("PGUSER", "me")]].concat();
    Conninfo::parse(text, &|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
}

/// Returns the name of the database and its password, or the error.
fn read(text: &str, variables: &[(&str, &str)]) -> String {
    let show = |it: Conninfo| format!("{it} {}", it.password.clone().unwrap_or_default().escape_ascii());
    parse(text, variables).map_or_else(|error| error, show)
}

#[test]
fn both_forms_are_read_like_libpq_reads_them() {
    for (text, meant) in [
        (r"host = h port=1 password='\' port=2' dbname=a\ b", r"me@h:1/a b \' port=2"),
        ("host=a host=b", "me@b:5432/me "),
        ("host=a,,b port=1 user=u", &format!("u@a:1,{SOCKET_DIR}:1,b:1/u ")),
        ("hostaddr=::1,10.0.0.1 port=,2", "me@[::1]:5432,10.0.0.1:2/me "),
        ("postgres://u:?:#%ff@h/d?user=v", r"v@h:5432/d ?:#\xff"),
        ("postgres://h:1/d?user=app@elsewhere", "app@elsewhere@h:1/d "),
        ("postgres://h/a@b", "me@h:5432/a@b "),
        ("postgres://[::1]:1,[::2],h/d", "me@[::1]:1,[::2]:5432,h:5432/d "),
        ("postgres://h:1/d?port=2", "me@h:2/d "),
        ("postgres://localhost:1/d?host=/cloudsql/p:r:i", "me@/cloudsql/p:r:i:1/d "),
        ("postgres://%2Frun/d", "me@/run:5432/d "),
    ] {
        assert_eq!(read(text, &[]), meant, "{text}");
    }
}

#[test]
fn urls_are_read_as_hosts_and_frameworks_give_them() {
    for scheme in ["postgresql", "postgresql+psycopg2", "ecto", "postgis", "jdbc:postgresql", "POSTGRES"] {
        for quote in ["", "\"", "'"] {
            assert_eq!(read(&format!(" {quote}{scheme}://u:p%40ss@h/d{quote}\n"), &[]), "u@h:5432/d p@ss");
        }
    }
    for query in [
        "sslmode=require&channel_binding=require&connect_timeout=15&options=endpoint%3Dep-a-1",
        "supa=base-pooler.x&pgbouncer=true&workaround=supabase-pooler.vercel",
        "schema=public&connection_limit=1&pool_timeout=9",
        "pool=5&encoding=utf8&prepared_statements=false&",
        "ssl=true&pool_size=10",
    ] {
        assert_eq!(read(&format!("postgres://u.v:p@h/d?{query}"), &[]), "u.v@h:5432/d p");
    }
}

#[test]
fn variables_supply_what_the_string_leaves_out() {
    let variables =
        [("PGHOST", "e"), ("PGPORT", "7"), ("PGUSER", "eu"), ("PGPASSWORD", "ep"), ("PGDATABASE", "ed")];
    for (text, meant) in [
        ("postgres://", "eu@e:7/ed ep"),
        ("postgres://u@h/d", "u@h:7/d ep"),
        ("postgres://:p@[::1]?sslmode=disable", "eu@[::1]:7/ed p"),
        ("postgres://a,b/d", "eu@a:5432,b:5432/d ep"),
        ("port=2 password='' dbname=d", "eu@e:2/d "),
    ] {
        assert_eq!(read(text, &variables), meant, "{text}");
    }
    assert_eq!(read("host=h", &[("PGPORT", ""), ("PGSERVICE", ""), ("PGSSLMODE", "")]), "me@h:5432/me ");
}

#[test]
fn the_environment_does_not_reach_a_database_that_tercet_provides() {
    let variables = [("PGHOSTADDR", "127.0.0.1"), ("PGSERVICE", "gone"), ("PGREQUIREAUTH", "md5")];
    let conninfo = parse(&format!("host=/run user=u {WITHOUT_ENVIRONMENT}"), &variables).unwrap();
    assert_eq!(conninfo.endpoints[0].socket(), Some("/run/.s.PGSQL.5432".into()));
    assert!(conninfo.methods.contains(Method::None));
}

#[test]
fn tls_is_required_by_the_mode_or_by_an_option_that_needs_it() {
    for (text, is_required) in [
        ("host=h", Some(false)),
        ("host=h sslmode=allow sslcert=/nowhere", Some(false)),
        ("host=h sslmode=disable", None),
        ("host=h channel_binding=require", Some(true)),
        ("host=h sslnegotiation=direct", Some(true)),
        ("host=h sslrootcert=system", Some(true)),
        ("host=h requiressl=1", Some(true)),
        ("host=h sslmode=require ssl=false", Some(true)),
        ("postgres://h?ssl=true", Some(true)),
        ("postgres:///d?sslmode=require", None),
        ("host=/run,h sslmode=require", Some(true)),
        ("host=/run hostaddr=::1 sslmode=require", Some(true)),
    ] {
        assert_eq!(parse(text, &[]).unwrap().tls.map(|tls| tls.is_required), is_required, "{text}");
    }
}

#[test]
fn options_that_cannot_hold_are_refused_by_name() {
    for (name, value) in [
        ("gssencmode", "require"),
        ("target_session_attrs", "standby"),
        ("min_protocol_version", "3.2"),
        ("ssl_max_protocol_version", "TLSv1.1"),
        ("require_auth", "md5,!password"),
        ("require_auth", "!md5,password"),
        ("replication", "database"),
        ("sslaccept", "strict"),
        ("port", "0"),
    ] {
        assert!(read(&format!("host=h {name}={value}"), &[]).contains(&format!("`{name}`")), "{name}");
    }
    assert!(read("host=h", &[("PGGSSENCMODE", "require")]).contains("PGGSSENCMODE"));
    assert!(read("host=h sslmode=verify-full sslcrl=f", &[]).contains("`sslrootcert`"));
}

#[test]
fn options_that_the_worker_replaces_are_named() {
    let overridden = |query: &str| parse(&format!("postgres://h?{query}"), &[]).unwrap().overridden.len();
    assert_eq!(overridden("sslmode=require&keepalives=1"), 0);
    assert_eq!(overridden("application_name=a&connect_timeout=9&tcp_user_timeout=9&keepalives=0"), 4);
}

#[test]
fn a_password_file_is_matched_field_by_field() {
    let text =
        "# h:1:d:u:no\nh:2:d:u:port\n\\*:1:d:u:star\nh:1:d:u\nh:*:d\\:b:u:a\\:b\\\\:rest\r\n*:*:*:*:any\\";
    let find = |database| passfile::find(text, ["h", "1", database, "u"]).unwrap();
    assert_eq!([find("d:b"), find("d")], [r"a:b\", r"any\"]);
}

/// Returns all that messages may say about a connection string.
fn shown(text: &str) -> String {
    parse(text, &[]).map_or_else(|error| error, |it| format!("{it} {:?} {:?}", it.tls, it.overridden))
}

#[test]
fn a_misplaced_password_is_not_shown() {
    for text in [
        "Zebra",
        "shop:Zebra@h/d",
        "mysql://shop:Zebra@h/d?a=b",
        "\"postgres://shop:Zebra@h/d?sslmode=disable",
        "DATABASE_URL=postgres://shop:Zebra@h/d",
        "postgres:/shop:Zebra@h/d?sslmode=disable",
        "postgres://shop:Zebra/d",
        "postgres://shop:1/Zebra@h/d",
        "postgres://shop:1/a?Zebra=b@h/d",
        "postgres://h/d&password=Zebra",
        "postgres://h/d?user=shop;password=Zebra",
        "postgres://h/d?password=a&Zebra=b",
        "postgres://h?password=Zebra&user=a@b",
        "postgres://h:1?password=a@Zebra",
        "host=h;Password=Zebra",
        "host=shop:Zebra@h",
        "host=h password=a Zebra",
        "host=h password=a Zebra=b",
        "host=h sslmode= password=Zebra",
        "dbname=postgres://shop:Zebra@h/d",
    ] {
        assert!(!shown(text).contains("Zebra"), "{text}: {}", shown(text));
    }
}

proptest! {
    #[test]
    fn no_part_of_an_unescaped_password_is_shown(
        scheme in "(postgres|ecto|other|\"postgres)://",
        password in "(Zebra|[0-9@/:?&=#, '\\[\\]]){1,8}",
        rest in "@h(:1)?(/d)?(\\?sslmode=disable)?",
    ) {
        let shown = shown(&format!("{scheme}shop:{password}{rest}"));
        prop_assert!(!shown.contains("Zebra"), "{shown}");
    }

    #[test]
    fn any_text_is_read_or_refused(text in r"(postgres://)?(host|port|%00|[aé1 ='\\?&@%:,/\[\]]){0,24}") {
        prop_assert!(parse(&text, &[]).map_or(true, |it| !it.endpoints.is_empty()));
    }
}
