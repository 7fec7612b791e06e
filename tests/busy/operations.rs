//! Conditions in which the disk is slow, or an operator maintains the store.

use crate::condition::{Condition, DEFAULT_STORE_TIMEOUT, Disturbance, End, histories};
use crate::traffic::{Kind, Traffic};

histories!(slow_disk: sqlite, postgres, mysql);
histories!(sixty_processes: sqlite);
histories!(maintenance: sqlite, postgres, mysql, redis);
histories!(long_table_lock: postgres, mysql);

const POSTGRES: &str = "-h 127.0.0.1 -p $PORT -U postgres postgres";
const MYSQL: &str = "--no-defaults --skip-ssl -h 127.0.0.1 -P $PORT -u root onceflight";
const REDIS: &str = "-e -h 127.0.0.1 -p $PORT";

fn slow_disk(store: &str) -> Condition {
    let mut condition = Condition::new(&[2; 3], &Traffic::mixed(), End::Executions(Kind::Lock, 25));
    condition.has_slow_disk = true;
    if store == "sqlite" {
        // A longer timeout would hide a process that rarely gets the file's write lock.
        condition.store_timeout = DEFAULT_STORE_TIMEOUT;
    }
    condition
}

/// Sixty processes compete for the write lock of one file on a slow disk.
fn sixty_processes(_store: &str) -> Condition {
    Condition {
        has_slow_disk: true,
        store_timeout: DEFAULT_STORE_TIMEOUT,
        ..Condition::new(&[0; 60], &[Traffic::of(Kind::New)], End::Executions(Kind::New, 120))
    }
}

/// Backups and other routine commands pause the store briefly, and no call fails.
fn maintenance(store: &str) -> Condition {
    let scripts = match store {
        "sqlite" => {
            vec![r#"sqlite3 -bail "$FILE" '.timeout 60000' ".backup '$FILE.copy'" VACUUM"#.into()]
        }
        "postgres" => vec![
            format!("pg_dump {POSTGRES}"),
            format!("psql -X {POSTGRES} -c 'VACUUM FULL onceflight_records'"),
            format!("psql -X {POSTGRES} -c 'REINDEX TABLE onceflight_records'"),
            lock_table(store, 2),
        ],
        "mysql" => vec![
            format!("mariadb-dump {MYSQL} --routines --single-transaction"),
            format!("mariadb {MYSQL} -e 'OPTIMIZE TABLE onceflight_records'"),
            lock_table(store, 2),
        ],
        "redis" => vec![
            format!("redis-cli {REDIS} BGSAVE SCHEDULE"),
            format!("redis-cli {REDIS} SCRIPT FLUSH"),
            format!("redis-cli {REDIS} CLIENT PAUSE 1500 WRITE"),
            format!("redis-cli {REDIS} CLIENT PAUSE 1500"),
        ],
        _ => panic!("{store} has no maintenance"),
    };
    with_scripts(scripts)
}

/// A table lock outlasts `store_timeout`. Calls may report an outage, but not a busy key, and their
/// abandoned connections must not accumulate. `tests/store` checks that claims on Postgres keep waiting.
fn long_table_lock(store: &str) -> Condition {
    Condition {
        store_timeout: 2.0,
        allows_store_errors: true,
        ..with_scripts(vec![lock_table(store, 12)])
    }
}

fn with_scripts(scripts: Vec<String>) -> Condition {
    Condition {
        disturbances: scripts.into_iter().map(Disturbance::Script).collect(),
        ..Condition::new(&[10; 3], &Traffic::mixed(), End::Executions(Kind::Lock, 25))
    }
}

fn lock_table(store: &str, seconds: u32) -> String {
    if store == "postgres" {
        format!("psql -X {POSTGRES} -c 'LOCK onceflight_records; SELECT pg_sleep({seconds})'")
    } else {
        format!("mariadb {MYSQL} -e 'LOCK TABLES onceflight_records READ; DO SLEEP({seconds})'")
    }
}
