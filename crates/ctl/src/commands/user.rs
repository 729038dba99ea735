//! `user`: manages users with their passwords and roles.
//!
//! None of these commands has a time limit.

use std::io::Read;

use dolmen_admin::hints;
use dolmen_cli::{Call, Command, Failure, Flag, print, stdio, words};

use crate::connect::{self, Limit};
use crate::output::write_stdout;
use crate::process::ask_password;
use crate::tool::AUTHENTICATION;

/// The command `user`.
pub static COMMAND: Command = Command {
    usage: "user <subcommand>",
    short: "Manage users, their passwords and their roles",
    group: AUTHENTICATION,
    commands: &[&ADD, &DELETE, &GET, &LIST, &PASSWD, &GRANT_ROLE, &REVOKE_ROLE],
    ..Command::NEW
};

static ADD: Command = Command {
    usage: "add <user name or user:password> [options]",
    short: "Create a user",
    flags: &[
        Flag::boolean("interactive", "Prompt for the password; false: take it from stdin").default("true"),
        Flag::text("new-user-password", "", "The new user's password, instead of a prompt"),
        Flag::boolean("no-password", "Let the user log in only by a certificate's common name"),
    ],
    run: Some(add),
    ..Command::NEW
};

static DELETE: Command =
    Command { usage: "delete <user name>", short: "Remove a user", run: Some(delete), ..Command::NEW };

static GET: Command = Command {
    usage: "get <user name> [options]",
    short: "Show a user's roles",
    flags: &[Flag::boolean("detail", "Also show what each role permits")],
    run: Some(get),
    ..Command::NEW
};

static LIST: Command = Command { usage: "list", short: "Show the name of every user", run: Some(list), ..Command::NEW };

static PASSWD: Command = Command {
    usage: "passwd <user name> [options]",
    short: "Set a user's password",
    flags: &[Flag::boolean("interactive", "Prompt for the password; false: take it from stdin").default("true")],
    run: Some(passwd),
    ..Command::NEW
};

static GRANT_ROLE: Command = Command {
    usage: "grant-role <user name> <role name>",
    short: "Give a user a role",
    run: Some(grant_role),
    ..Command::NEW
};

static REVOKE_ROLE: Command = Command {
    usage: "revoke-role <user name> <role name>",
    short: "Take a role away from a user",
    run: Some(revoke_role),
    ..Command::NEW
};

/// The only argument of most commands in this module.
fn user_name(call: &Call) -> Result<&String, Failure> {
    match call.args() {
        [name] => Ok(name),
        _ => {
            let command = call.command().name();
            Err(Failure::bad_args(format!("user {command} command requires user name as its argument")))
        }
    }
}

fn add(call: &Call) -> Result<(), Failure> {
    let typed = user_name(call)?;
    let from_flag = call.text("new-user-password");
    let (name, password) = if call.boolean("no-password") {
        (&typed[..], String::new())
    } else if !from_flag.is_empty() {
        (&typed[..], from_flag.to_owned())
    } else if let Some((name, password)) = typed.split_once(':') {
        if name.is_empty() {
            return Err(Failure::bad_args("empty user name is not allowed"));
        }
        (name, password.to_owned())
    } else {
        (&typed[..], new_password(call, typed)?)
    };
    let password = (!call.boolean("no-password")).then_some(password);
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_add(name, password).await.map_err(|e| hints::failure(&e))?;
        link.printer.user_add(&words::bytes(name), &response)
    })
}

/// Gets a new password for `name`: by prompting twice, or with `--interactive=false` from the next word on stdin.
fn new_password(call: &Call, name: &str) -> Result<String, Failure> {
    if call.boolean("interactive") { confirmed_password(name, ask_password) } else { Ok(word_of_stdin()) }
}

/// Asks for the password twice.
fn confirmed_password(name: &str, ask: impl Fn(&str) -> Result<String, Failure>) -> Result<String, Failure> {
    let ask = |prompt: String| {
        ask(&prompt).map_err(|failure| {
            Failure::bad_args(format!("failed to ask password: {}", failure.text().unwrap_or_default()))
        })
    };
    let password = ask(format!("Password of {name}: "))?;
    if password.is_empty() {
        return Err(Failure::bad_args("empty password"));
    }
    if ask(format!("Type password of {name} again for confirmation: "))? != password {
        return Err(Failure::bad_args("given passwords are different"));
    }
    Ok(password)
}

fn word_of_stdin() -> String {
    let word = stdio::stdin().map(first_word).unwrap_or_default();
    words::from_bytes(word)
}

/// The first word of the first line, without surrounding white space; may be empty. Reads byte by byte, so that the
/// rest of the input remains.
fn first_word(mut input: impl Read) -> Vec<u8> {
    let mut word = Vec::new();
    let mut byte = [0];
    while matches!(input.read(&mut byte), Ok(1)) {
        match byte[0] {
            b'\n' => break,
            b' ' | b'\t' | b'\r' | 0x0b | 0x0c if word.is_empty() => {}
            b' ' | b'\t' | b'\r' | 0x0b | 0x0c => break,
            other => word.push(other),
        }
    }
    word
}

fn delete(call: &Call) -> Result<(), Failure> {
    let name = user_name(call)?;
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_delete(name).await.map_err(|e| hints::failure(&e))?;
        link.printer.user_delete(&words::bytes(name), &response)
    })
}

fn get(call: &Call) -> Result<(), Failure> {
    let name = user_name(call)?;
    let detail = call.boolean("detail");
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_get(name).await.map_err(|e| hints::failure(&e))?;
        if !detail {
            return link.printer.user_get(&words::bytes(name), &response);
        }
        print(format!("User: {name}\n"));
        for role in response.roles {
            write_stdout(b"\n")?;
            let response = link.client.role_get(&role).await.map_err(|e| hints::failure(&e))?;
            link.printer.role_get(role.as_bytes(), &response)?;
        }
        Ok(())
    })
}

fn list(call: &Call) -> Result<(), Failure> {
    if !call.args().is_empty() {
        return Err(Failure::bad_args("user list command requires no arguments"));
    }
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_list().await.map_err(|e| hints::failure(&e))?;
        link.printer.user_list(&response)
    })
}

fn passwd(call: &Call) -> Result<(), Failure> {
    let name = user_name(call)?;
    let password = new_password(call, name)?;
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_change_password(name, password).await.map_err(|e| hints::failure(&e))?;
        link.printer.user_change_password(&response)
    })
}

fn grant_role(call: &Call) -> Result<(), Failure> {
    let [user, role] = call.args() else {
        return Err(Failure::bad_args("user grant command requires user name and role name as its argument"));
    };
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_grant_role(user, role).await.map_err(|e| hints::failure(&e))?;
        link.printer.user_grant_role(&words::bytes(user), &words::bytes(role), &response)
    })
}

fn revoke_role(call: &Call) -> Result<(), Failure> {
    let [user, role] = call.args() else {
        return Err(Failure::bad_args("user revoke-role requires user name and role name as its argument"));
    };
    connect::run(call, Limit::None, async |link| {
        let response = link.client.user_revoke_role(user, role).await.map_err(|e| hints::failure(&e))?;
        link.printer.user_revoke_role(&words::bytes(user), &words::bytes(role), &response)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn a_word_ends_at_white_space_and_a_line_without_one_is_empty() {
        let table: &[(&str, &str)] = &[
            ("secret\n", "secret"),
            ("secret", "secret"),
            (" \t secret word\n", "secret"),
            ("\nsecret\n", ""),
            ("   \n", ""),
            ("", ""),
            ("secret\r\n", "secret"),
        ];
        for (input, word) in table {
            assert_eq!(first_word(input.as_bytes()), word.as_bytes(), "{input:?}");
        }
    }

    #[test]
    fn a_password_is_confirmed() {
        let table: &[(&[&str], Result<&str, &str>)] = &[
            (&["pw", "pw"], Ok("pw")),
            (&["pw", "other"], Err("given passwords are different")),
            (&[""], Err("empty password")),
            (&[], Err("failed to ask password: closed")),
            (&["pw"], Err("failed to ask password: closed")),
        ];
        for (answers, expected) in table {
            let prompts = RefCell::new(Vec::new());
            let ask = |prompt: &str| {
                prompts.borrow_mut().push(prompt.to_owned());
                let answer = answers.get(prompts.borrow().len() - 1);
                answer.map(|text| (*text).to_owned()).ok_or_else(|| Failure::error("closed"))
            };
            let found = confirmed_password("me", ask);
            let found = found.as_ref().map(String::as_str).map_err(|failure| failure.text().unwrap_or_default());
            assert_eq!(found, *expected);
            let all = ["Password of me: ", "Type password of me again for confirmation: "];
            assert_eq!(*prompts.borrow(), all[..prompts.borrow().len()]);
        }
    }
}
