//! Gives psql and a worker the same connection strings, variables and files, and compares the sessions that they get.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use tercet_harness::postgres::programs;

use super::super::connect::{Target, connect_within, first_text};
use super::*;

/// The script that makes the certificates, by the recipes in PostgreSQL's manual. With OpenSSL 3.0, those without
/// extensions are of version 1, and so are the revocation lists.
const CERTIFICATES: &str = r#"set -e
    printf '%s\n' '[req]' distinguished_name=req '[authority]' basicConstraints=critical,CA:true \
        '[named]' 'subjectAltName=DNS:*.db.test,IP:127.0.0.1' '[client]' extendedKeyUsage=clientAuth \
        '[signing]' keyUsage=keyCertSign '[addressed]' subjectAltName=IP:127.0.0.1 \
        '[narrow]' basicConstraints=critical,CA:true 'nameConstraints=critical,permitted;DNS:.db.test' \
        '[outside]' subjectAltName=DNS:db.example \
        '[clients]' basicConstraints=critical,CA:true extendedKeyUsage=clientAuth \
        '[partial]' issuingDistributionPoint=critical,@scope '[scope]' onlyCA=TRUE \
        '[ca]' default_ca=ca database=index default_md=sha256 default_crl_days=1 > conf
    key() { openssl ecparam -genkey -noout -name prime256v1 -out $1.key; chmod 600 $1.key; }
    root() { key $1; openssl req -new -x509 -config conf -extensions ${3:-authority} -key $1.key -subj /CN=$2 -out $1.crt; }
    issue() {
        key $1
        openssl req -new -config conf -key $1.key -subj /CN=$2 |
            openssl x509 -req -CA $3.crt -CAkey $3.key -CAcreateserial ${4:+-extfile conf -extensions $4} -out $1.crt
        cat $3.crt >> $1.crt
    }
    list() { : > index; for it in $2; do openssl ca -config conf -cert $1.crt -keyfile $1.key -revoke $it.crt; done
        openssl ca -config conf -cert $1.crt -keyfile $1.key -gencrl ${3:+-crlexts $3}; }
    root root root; root other root; root alone localhost
    issue middle middle root authority; issue plain localhost middle; issue named localhost middle named
    issue forged localhost plain; issue misused localhost root client; issue user certified root
    issue signing localhost root signing; issue twin root root
    root narrow narrow narrow; issue below below narrow authority; issue inside localhost below named
    issue outside localhost below outside; issue addressed db.example below addressed
    root clients clients clients; issue stray localhost clients named
    for it in middle named; do openssl x509 -in $it.crt -out only-$it.crt; done
    (list root; list middle '' partial) > partial.crl
    list root > root.crl; (list root; list middle) > clean.crl; (list other; list middle) > foreign.crl
    (list root; list middle 'plain named') > revoked.crl; (list root middle; list middle) > middle.crl
    mkdir -p lists trusting/.postgresql wary/.postgresql revoking/.postgresql certified/.postgresql
    list root > lists/$(openssl x509 -hash -noout -in root.crt).r0
    list middle 'plain named' > lists/$(openssl x509 -hash -noout -in middle.crt).r0
    cp root.crt trusting/.postgresql; cp other.crt wary/.postgresql/root.crt
    cp root.crt revoking/.postgresql; cp revoked.crl revoking/.postgresql/root.crl
    cp user.crt certified/.postgresql/postgresql.crt; cp -p user.key certified/.postgresql/postgresql.key
    mkdir known careless
    printf '%s\n' 'localhost:1:*:scram:wrong' '*:*:*:scram:s\:cret' | tee careless/.pgpass > known/.pgpass
    chmod 600 known/.pgpass; chmod 644 careless/.pgpass
    printf '%s\n' '[other]' user=clear '[shop]' '# The first counts.' user=md5 user=clear password=s:cret \
        '[strict]' sslmode=verify-ca sslrootcert=other.crt | sed "s|=other|=$PWD/other|" > known/.pg_service.conf
"#;

const ROLES: &str = "CREATE ROLE scram LOGIN PASSWORD 's:cret'; CREATE ROLE clear LOGIN PASSWORD 's:cret'; \
    SET password_encryption = md5; CREATE ROLE md5 LOGIN PASSWORD 's:cret'; \
    CREATE ROLE certified LOGIN; CREATE ROLE unencrypted LOGIN; CREATE ROLE \"app@127.0.0.1\" LOGIN";

const RULES: &str = "local all all trust
    host all scram,md5 127.0.0.1/32 md5
    host all clear 127.0.0.1/32 password
    hostssl all certified 127.0.0.1/32 cert
    hostssl all unencrypted 127.0.0.1/32 reject
    hostnossl all certified 127.0.0.1/32 reject
    host all all 127.0.0.1/32 trust\n";

/// The query that describes a session by its user and its version of TLS.
const SESSION: &str = "SELECT concat_ws(' ', current_user, coalesce(version, 'plain'), \
    current_setting('my.mark', true)) FROM pg_stat_ssl WHERE pid = pg_backend_pid()";

/// The cases for each certificate of the server. A line has variables, a connection string and the session that results,
/// which is `refused` if there is none. A fourth column has psql's result, where Tercet differs on purpose. The variables
/// lead to the server unless a case says otherwise, and `~` is the directory of the files.
const CASES: &[(&str, &str)] = &[
    ("plain", LOGINS),
    ("plain", CHAINS),
    ("named", CHAINS),
    (
        "plain",
        "| sslmode=verify-full sslrootcert=~/root.crt | tercet TLSv1.3
         | host=127.0.0.1 sslmode=verify-full sslrootcert=~/root.crt | refused
         | sslmode=verify-ca sslrootcert=~/only-middle.crt | refused",
    ),
    (
        "named",
        "| sslmode=verify-full sslrootcert=~/root.crt | refused
         | host=A.db.test sslmode=verify-full sslrootcert=~/root.crt | tercet TLSv1.3
         | host=a.b.db.test sslmode=verify-full sslrootcert=~/root.crt | refused
         | host=127.0.0.1 sslmode=verify-full sslrootcert=~/root.crt | tercet TLSv1.3
         | sslmode=verify-ca sslrootcert=~/only-middle.crt | tercet TLSv1.3 | refused
         | sslmode=verify-ca sslrootcert=~/only-named.crt | tercet TLSv1.3 | refused
         | sslmode=verify-ca sslrootcert=~/only-named.crt sslcrl=~/revoked.crl | refused",
    ),
    (
        "alone",
        "| sslmode=verify-full sslrootcert=~/alone.crt | tercet TLSv1.3
         | host=x sslmode=verify-ca sslrootcert=~/alone.crt | tercet TLSv1.3
         | host=x sslmode=verify-full sslrootcert=~/alone.crt | refused
         | sslmode=verify-ca sslrootcert=~/root.crt | refused",
    ),
    ("forged", "| sslmode=verify-ca sslrootcert=~/root.crt | refused\n| sslmode=require | tercet TLSv1.3"),
    ("misused", "| sslmode=verify-ca sslrootcert=~/root.crt | refused"),
    ("signing", "| sslmode=verify-ca sslrootcert=~/root.crt | refused"),
    ("twin", "| sslmode=verify-ca sslrootcert=~/root.crt | refused"),
    ("stray", "| sslmode=verify-ca sslrootcert=~/clients.crt | refused"),
    ("inside", "| host=a.db.test sslmode=verify-full sslrootcert=~/below.crt | tercet TLSv1.3"),
    ("outside", "| host=db.example sslmode=verify-full sslrootcert=~/below.crt | refused"),
    ("addressed", "| host=db.example sslmode=verify-full sslrootcert=~/narrow.crt | refused"),
];

const LOGINS: &str = "| postgres:// | tercet TLSv1.3
    | postgres://127.0.0.1/postgres?user=app@127.0.0.1 | app@127.0.0.1 TLSv1.3
    | postgres://scram:s%3Acret@/postgres?sslmode=disable | scram plain
    | postgresql+psycopg://clear:s:cret@localhost | clear TLSv1.3 | refused
    | user=scram password=wrong | refused
    | user=unencrypted | unencrypted plain
    | user=unencrypted sslmode=require | refused
    PGSSLMODE=require | user=unencrypted sslmode='' | refused
    PGREQUIRESSL=1 | user=unencrypted | refused
    PGOPTIONS=-cmy.mark=set | sslsni=0 | tercet TLSv1.3 set
    PGPASSWORD=s:cret | user=scram | scram TLSv1.3
    HOME=~/known | user=scram | scram TLSv1.3
    HOME=~/known | user=scram password=wrong | refused
    HOME=~/careless | user=scram | refused
    PGPASSFILE=~/known/.pgpass | user=scram | scram TLSv1.3
    HOME=~/known | service=shop | md5 TLSv1.3
    HOME=~/known PGSERVICE=shop | user=scram | scram TLSv1.3
    HOME=~/known PGSERVICE=strict PGSSLMODE=disable | postgres:// | refused
    PGSERVICEFILE=~/known/.pg_service.conf | service=shop | md5 TLSv1.3
    HOME=~/known PGSERVICE=absent | postgres:// | refused
    PGCHANNELBINDING=require | user=scram password=s:cret | scram TLSv1.3
    PGCHANNELBINDING=require | user=scram password=s:cret sslmode=disable | refused
    PGCHANNELBINDING=require | user=clear password=s:cret | refused
    PGCHANNELBINDING=require | postgres:// | refused
    PGGSSENCMODE=require | postgres:// | refused
    PGSSLMAXPROTOCOLVERSION=TLSv1.2 | postgres:// | tercet TLSv1.2
    PGSSLMINPROTOCOLVERSION=TLSv1.3 | ssl_max_protocol_version=TLSv1.2 | refused
    HOME=~/certified | user=certified | certified TLSv1.3
    | user=certified sslcert=~/user.crt sslkey=~/user.key | certified TLSv1.3
    | user=certified sslcert=~/user.crt sslkey=~/other.key sslmode=require | refused
    HOME=~/certified PGSSLCERT=~/absent | user=certified | refused
    PGSSLCERT=~/absent | postgres:// | tercet TLSv1.3
    | hostaddr='' host=SOCKET sslmode=require requirepeer=OWNER | tercet plain
    PGREQUIREPEER=stranger | hostaddr='' host=SOCKET | refused
    PGREQUIREAUTH=scram-sha-256 | user=scram password=s:cret | scram TLSv1.3
    PGREQUIREAUTH=scram-sha-256 | user=md5 password=s:cret | refused
    PGREQUIREAUTH=scram-sha-256 | user=clear password=s:cret sslmode=disable | refused
    PGREQUIREAUTH=scram-sha-256 | postgres:// | refused
    PGREQUIREAUTH=!password | user=clear password=s:cret | refused
    PGREQUIREAUTH=!password | postgres:// | tercet TLSv1.3
    PGREQUIREAUTH=none,md5 | user=md5 password=s:cret | md5 TLSv1.3
    PGREQUIREAUTH=!none | hostaddr='' host=SOCKET | refused
    HOME=~/certified PGSSLCERTMODE=require | postgres:// | tercet TLSv1.3
    HOME=~/certified PGSSLCERTMODE=disable | user=certified | refused
    PGSSLCERTMODE=require | postgres:// | refused
    PGSSLCERTMODE=require | hostaddr='' host=SOCKET | refused
    | sslrootcert=~/other.crt | refused | tercet plain
    | sslmode=require sslrootcert=~/absent | refused | tercet TLSv1.3
    HOME=~/trusting | sslmode=require sslcrl=~/absent | refused | tercet TLSv1.3";

const CHAINS: &str = "| sslmode=require | tercet TLSv1.3
    | sslmode=verify-full | refused
    | sslrootcert=system sslmode=verify-full | refused
    HOME=~/trusting | sslmode=verify-ca | tercet TLSv1.3
    HOME=~/trusting | sslmode=verify-ca ssl_max_protocol_version=TLSv1.2 | tercet TLSv1.2
    HOME=~/wary | sslmode=require | refused
    HOME=~/wary | postgres:// | tercet plain
    HOME=~/revoking | sslmode=require | refused
    HOME=~/revoking PGSSLCRL=~/clean.crl | sslmode=require | tercet TLSv1.3
    HOME=~/trusting | sslmode=require sslcrl=~/middle.crl | refused
    HOME=~/trusting | sslmode=require sslcrl=~/root.crl | refused
    HOME=~/trusting | sslmode=require sslcrl=~/foreign.crl | refused
    HOME=~/trusting | sslmode=require sslcrl=~/partial.crl | refused
    HOME=~/trusting PGSSLCRLDIR=~/lists | sslmode=require | refused";

type Variables = BTreeMap<String, String>;

fn session_of_psql(connection: &str, variables: &Variables) -> String {
    let mut psql = Command::new(programs().join("psql"));
    let output =
        psql.env_clear().envs(variables).args(["-XAtw", "-d", connection, "-c", SESSION]).output().unwrap();
    if output.status.success() {
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    } else {
        "refused".to_owned()
    }
}

async fn session_of_worker(connection: &str, variables: &Variables) -> Result<String, StoreError> {
    let config = Config { connect_timeout: Duration::from_secs(30), ..config(connection) };
    let target = Target::in_environment(&config, &|name| variables.get(name).cloned())?;
    let (client, _) = connect_within(&target, drop).await?;
    Ok(first_text(&client, SESSION, target.timeout()).await?.unwrap())
}

/// Restarts the server with another of the certificates in `dir`.
fn present(server: &mut TestPostgres, dir: &Path, certificate: &str) {
    server.kill();
    for kind in ["crt", "key"] {
        let text = std::fs::read(dir.join(format!("{certificate}.{kind}"))).unwrap();
        std::fs::write(server.data().join(format!("server.{kind}")), text).unwrap();
    }
    std::fs::write(server.data().join("pg_hba.conf"), RULES).unwrap();
    server.resume();
}

#[tokio::test]
async fn a_worker_gets_the_session_that_psql_gets() {
    let files = tempfile::tempdir().unwrap();
    let dir = files.path();
    let made = Command::new("sh").args(["-c", CERTIFICATES]).current_dir(dir).output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let mut server = TestPostgres::start(&[]);
    connect(&server.as_superuser(&server.create_database())).await.batch_execute(ROLES).await.unwrap();
    let port = server.listen_with_tls(&dir.join("plain.crt"), &dir.join("plain.key"), &dir.join("root.crt"));
    let owner = std::os::unix::fs::MetadataExt::uid(&server.data().metadata().unwrap());
    let owner = nix::unistd::User::from_uid(owner.into()).unwrap().unwrap().name;
    let socket = server.socket_dir().display().to_string();
    let expand = |text: &str| {
        text.replace('~', dir.to_str().unwrap()).replace("SOCKET", &socket).replace("OWNER", &owner)
    };
    let variables = |own: &str| -> Variables {
        let all = format!(
            "HOME=~ PGHOST=localhost PGHOSTADDR=127.0.0.1 PGPORT={port} PGUSER=tercet PGDATABASE=postgres {own}"
        );
        let pairs = all.split_whitespace().map(|pair| pair.split_once('=').unwrap());
        pairs.map(|(name, value)| (name.to_owned(), expand(value))).collect()
    };
    // Both of these came with libpq 16, and an older one ignores them.
    let is_new = |own: &str| own.contains("PGREQUIREAUTH") || own.contains("PGSSLCERTMODE");
    present(&mut server, dir, "plain");
    let has_new_libpq = session_of_psql("require_auth=none", &variables("")) != "refused";

    let (mut presented, mut wrong) = ("plain", Vec::new());
    for (certificate, cases) in CASES {
        if std::mem::replace(&mut presented, certificate) != *certificate {
            present(&mut server, dir, certificate);
        }
        for case in cases.lines() {
            let columns = Vec::from_iter(case.split('|').map(str::trim));
            let (variables, connection, expected) = (variables(columns[0]), expand(columns[1]), columns[2]);
            let session = session_of_worker(&connection, &variables).await;
            match &session {
                Ok(session) if session == expected => {}
                Err(StoreError::Refused(reason)) if expected == "refused" && !reason.contains("s:cret") => {}
                _ => wrong.push(format!("{certificate}: {case}: the worker gets {session:?}")),
            }
            let session = session_of_psql(&connection, &variables);
            if session != *columns.last().unwrap() && (has_new_libpq || !is_new(columns[0])) {
                wrong.push(format!("{certificate}: {case}: psql gets {session}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
