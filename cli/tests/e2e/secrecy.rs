//! A URL that is given where a file is expected does not get its password into the error.

use crate::support::cluster::command;

#[test]
fn an_error_does_not_quote_a_variable_with_a_password() {
    let frontend = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = frontend.local_addr().unwrap();
    let rest = format!("--rest={address}");
    for (args, variable) in [
        (&["status", &rest][..], "TERCET_PASSWORD_FILE"),
        (&["doctor", "frontend"], "TERCET_CONFIG"),
        (&["serve"], "TERCET_CONFIG"),
        (&["logs"], "TERCET_DATA_DIR"),
    ] {
        let output = command(args).env(variable, format!("redis://ada:Zebra@{address}")).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(said.contains("may hold a password") && !said.contains("Zebra"), "{args:?}: {said}");
    }
}
