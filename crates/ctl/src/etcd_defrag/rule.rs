//! Rules: boolean expressions that determine whether a member needs defragmentation.
//!
//! ```text
//! dbQuotaUsage > 0.8 || dbSize - dbSizeInUse > 200*1024*1024
//! ```
//!
//! The variables are `dbSize`, `dbSizeInUse`, `dbSizeFree`, `dbQuota` (bytes) and `dbQuotaUsage` (a ratio). The
//! operators, from the loosest to the tightest:
//!
//! | operators | |
//! |---|---|
//! | `a ? b : c` | right to left; both branches are evaluated |
//! | `\|\|`, then `&&` | both sides are evaluated |
//! | `\|`, then `^`, then `&` | of whole numbers |
//! | `== !=` | of anything, arrays and objects too |
//! | `< <= > >=` | of numbers |
//! | `<< >>` | of whole numbers |
//! | `+ -` | `+` joins strings, arrays and objects as well |
//! | `* / % **` | `**` stands with `*` and goes left to right |
//! | `! ~ -` | in front of an operand |
//! | `in` | `1 in [1, 2]` |
//! | `.name [index] [from:to]` | fields, items, slices |
//!
//! Parsing and evaluation are a single pass, as in the expression library of etcd-defrag: for a rule with a type error
//! in the first half and a syntax error in the second, the former is reported. An operation is evaluated exactly when
//! the token after its last operand has been read.

use std::collections::BTreeMap;

use dolmen_cli::golang;

use super::lexer::{Kind, Lexer, RuleError, Token};
use super::value::{self, Value};

/// Maximum nesting of brackets and prefixes.
const MAX_DEPTH: usize = 500;

/// The values of a member that rules can use, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sizes {
    pub quota: i64,
    pub db_size: i64,
    pub db_size_in_use: i64,
}

impl Sizes {
    /// A typical member, for checking a rule before any member is contacted.
    pub const EXAMPLE: Self = Self { quota: 2 << 30, db_size: 100 << 20, db_size_in_use: 60 << 20 };

    fn variable(&self, name: &str) -> Option<Value> {
        Some(Value::Float(match name {
            "dbQuota" => self.quota as f64,
            "dbSize" => self.db_size as f64,
            "dbSizeInUse" => self.db_size_in_use as f64,
            "dbQuotaUsage" => self.db_size as f64 / self.quota as f64,
            "dbSizeFree" => self.db_size.wrapping_sub(self.db_size_in_use) as f64,
            _ => return None,
        }))
    }
}

/// Evaluates `rule` for a member. The empty rule is always true.
///
/// # Errors
/// A syntax error, a type error, or a result that is not boolean.
pub fn holds(rule: &str, sizes: &Sizes) -> Result<bool, RuleError> {
    if rule.is_empty() {
        return Ok(true);
    }
    match evaluate(rule, sizes)? {
        Value::Bool(b) => Ok(b),
        _ => Err(RuleError::new(0, "the rule isn't a boolean expression")),
    }
}

/// Evaluates an expression of any type.
///
/// # Errors
/// A syntax error or a type error.
pub fn evaluate(expression: &str, sizes: &Sizes) -> Result<Value, RuleError> {
    let mut parser = Parser { lexer: Lexer::new(expression), sizes, depth: 0 };
    let value = parser.expression(TERNARY)?;
    match parser.lexer.next()? {
        Token { kind: Kind::End, .. } => Ok(value),
        token => Err(unexpected(&token, "")),
    }
}

/// Two lines that show the position of an error: the rule, and a caret below it.
pub fn with_caret(rule: &str, error: &RuleError) -> String {
    let at = (0..=error.at.min(rule.len())).rev().find(|n| rule.is_char_boundary(*n)).unwrap_or(0);
    // Control characters are shown as blanks, so that each character takes one column.
    let shown: String = rule.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    let column = rule[..at].chars().count();
    format!("  {shown}\n  {}^", " ".repeat(column))
}

const TERNARY: u8 = 1;
const PREFIX: u8 = 12;
const IN: u8 = 13;
const POSTFIX: u8 = 14;

/// How tightly a binary operator binds.
fn precedence(sign: &str) -> Option<u8> {
    Some(match sign {
        "?" => TERNARY,
        "||" => 2,
        "&&" => 3,
        "|" => 4,
        "^" => 5,
        "&" => 6,
        "==" | "!=" => 7,
        "<" | "<=" | ">" | ">=" => 8,
        "<<" | ">>" => 9,
        "+" | "-" => 10,
        "*" | "/" | "%" => 11,
        "in" => IN,
        "." | "[" => POSTFIX,
        _ => return None,
    })
}

fn unexpected(token: &Token, expecting: &str) -> RuleError {
    let also = if expecting.is_empty() { String::new() } else { format!(", expecting {expecting}") };
    RuleError::new(token.at, format!("syntax error: unexpected {}{also}", token.described()))
}

fn at<T>(position: usize, outcome: Result<T, String>) -> Result<T, RuleError> {
    outcome.map_err(|text| RuleError::new(position, text))
}

struct Parser<'a> {
    lexer: Lexer<'a>,
    sizes: &'a Sizes,
    depth: usize,
}

impl Parser<'_> {
    /// Parses an operand and all operators after it that bind at least as tightly as `min_precedence`.
    fn expression(&mut self, min_precedence: u8) -> Result<Value, RuleError> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            let token = self.lexer.next()?;
            return Err(RuleError::new(token.at, "syntax error: expression is nested too deeply"));
        }
        let mut left = self.operand()?;
        loop {
            let token = self.lexer.peek()?;
            let (Kind::Sign(sign), position) = (&token.kind, token.at) else { break };
            let sign = *sign;
            let Some(level) = precedence(sign).filter(|t| *t >= min_precedence) else { break };
            self.lexer.next()?;
            left = match sign {
                "?" => self.ternary(position, left)?,
                "." => self.member(position, &left)?,
                "[" => self.index(position, &left)?,
                _ => self.binary(sign, level, position, left)?,
            };
        }
        self.depth -= 1;
        Ok(left)
    }

    fn binary(&mut self, sign: &'static str, level: u8, position: usize, left: Value) -> Result<Value, RuleError> {
        if sign == "*" && self.lexer.next_is("*")? {
            self.lexer.next()?;
            let right = self.expression(level + 1)?;
            return at(position, value::power(&left, &right));
        }
        let right = self.expression(level + 1)?;
        let outcome = match sign {
            "+" => value::add(left, right),
            "-" | "*" | "/" | "%" => value::arithmetic(sign, &left, &right),
            "==" => Ok(Value::Bool(value::equal(&left, &right))),
            "!=" => Ok(Value::Bool(!value::equal(&left, &right))),
            "&&" => left.as_bool().and_then(|l| right.as_bool().map(|r| Value::Bool(l && r))),
            "||" => left.as_bool().and_then(|l| right.as_bool().map(|r| Value::Bool(l || r))),
            "in" => value::contains(&right, &left),
            "|" | "&" | "^" | "<<" | ">>" => value::bits(sign, &left, &right),
            _ => value::compare(sign, &left, &right),
        };
        at(position, outcome)
    }

    fn ternary(&mut self, position: usize, condition: Value) -> Result<Value, RuleError> {
        let yes = self.expression(TERNARY)?;
        self.expect(":", "")?;
        let no = self.expression(TERNARY)?;
        Ok(if at(position, condition.as_bool())? { yes } else { no })
    }

    fn member(&mut self, position: usize, of: &Value) -> Result<Value, RuleError> {
        match self.lexer.next()? {
            Token { kind: Kind::Name(name), .. } => at(position, value::field(of, &Value::Text(name.into_bytes()))),
            token => Err(unexpected(&token, "IDENT")),
        }
    }

    /// Parses the part after `of[`: an index, or a slice whose ends are optional.
    fn index(&mut self, position: usize, of: &Value) -> Result<Value, RuleError> {
        let from = if self.lexer.next_is(":")? { None } else { Some(self.expression(TERNARY)?) };
        if let Some(index) = &from
            && self.lexer.next_is("]")?
        {
            self.lexer.next()?;
            return at(position, value::field(of, index));
        }
        self.expect(":", "")?;
        let to = if self.lexer.next_is("]")? { None } else { Some(self.expression(TERNARY)?) };
        self.expect("]", "")?;
        at(position, value::slice(of, from.as_ref(), to.as_ref()))
    }

    fn expect(&mut self, sign: &str, expecting: &str) -> Result<(), RuleError> {
        if self.lexer.next_is(sign)? {
            self.lexer.next()?;
            return Ok(());
        }
        let token = self.lexer.next()?;
        Err(unexpected(&token, expecting))
    }

    fn operand(&mut self) -> Result<Value, RuleError> {
        let token = self.lexer.next()?;
        let position = token.at;
        match token.kind {
            Kind::Literal(value) => Ok(value),
            Kind::Name(name) => {
                if self.lexer.next_is("(")? {
                    self.lexer.next()?;
                    // There are no functions, but errors in the arguments are reported first.
                    self.list(")", "')' or ','")?;
                    let text = format!("syntax error: no such function {}", golang::quote(&name));
                    return Err(RuleError::new(position, text));
                }
                let variable = self.sizes.variable(&name);
                let missing = || format!("var error: variable {} does not exist", golang::quote(&name));
                at(position, variable.ok_or_else(missing))
            }
            Kind::Sign("(") => {
                let value = self.expression(TERNARY)?;
                self.expect(")", "")?;
                Ok(value)
            }
            Kind::Sign("[") => Ok(Value::Array(self.list("]", "']' or ','")?)),
            Kind::Sign("{") => self.object(),
            Kind::Sign("-") => {
                let operand = self.expression(PREFIX)?;
                at(position, value::negative(&operand))
            }
            Kind::Sign("!") => {
                let operand = self.expression(PREFIX)?;
                at(position, operand.as_bool().map(|b| Value::Bool(!b)))
            }
            Kind::Sign("~") => {
                let operand = self.expression(PREFIX)?;
                at(position, operand.as_integer().map(|n| Value::Int(!n)))
            }
            _ => Err(unexpected(&token, "")),
        }
    }

    /// Parses expressions up to `close`, separated by commas, after the opening bracket.
    fn list(&mut self, close: &str, expecting: &str) -> Result<Vec<Value>, RuleError> {
        let mut items = Vec::new();
        if self.lexer.next_is(close)? {
            self.lexer.next()?;
            return Ok(items);
        }
        loop {
            items.push(self.expression(TERNARY)?);
            if !self.lexer.next_is(",")? {
                self.expect(close, expecting)?;
                return Ok(items);
            }
            self.lexer.next()?;
        }
    }

    /// Parses the members of an object after `{`.
    fn object(&mut self) -> Result<Value, RuleError> {
        let mut members = BTreeMap::new();
        if self.lexer.next_is("}")? {
            self.lexer.next()?;
            return Ok(Value::Object(members));
        }
        loop {
            let position = self.lexer.peek()?.at;
            let key = self.expression(TERNARY)?;
            self.expect(":", "")?;
            let member = self.expression(TERNARY)?;
            let key = at(position, key.as_object_key())?;
            if members.insert(key.to_vec(), member).is_some() {
                let text = format!("syntax error: duplicate object key {}", golang::quote_bytes(key));
                return Err(RuleError::new(position, text));
            }
            if !self.lexer.next_is(",")? {
                self.expect("}", "'}' or ','")?;
                return Ok(Value::Object(members));
            }
            self.lexer.next()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each line: an expression, a tab, and the result of etcd-defrag's expression library: `int 3`, `ERR ...`.
    const GOLDEN: &str = include_str!("testdata/rules.golden");

    /// Whether `found` matches the expected line.
    fn agrees(expected: &str, found: &Result<Value, RuleError>) -> bool {
        let (kind, text) = expected.split_once(' ').unwrap_or((expected, ""));
        match (kind, found) {
            ("ERR", Err(e)) => e.text == text,
            // The library crashes on `5 % 0`; here it is an error like `5 / 0`.
            ("PANIC", Err(e)) => e.text == "math error: cannot divide by zero",
            ("bool", Ok(Value::Bool(b))) => text == b.to_string(),
            ("int", Ok(Value::Int(n))) => text == n.to_string(),
            ("float64", Ok(Value::Float(f))) => text.parse() == Ok(*f),
            ("string", Ok(Value::Text(bytes))) => text.as_bytes() == bytes,
            ("<nil>", Ok(Value::Nil)) => true,
            _ => false,
        }
    }

    #[test]
    fn expressions_evaluate_as_in_etcd_defrag() {
        let mut wrong = Vec::new();
        for line in GOLDEN.lines() {
            let (expression, expected) = line.split_once('\t').expect("every line has a tab");
            let found = evaluate(expression, &Sizes::EXAMPLE);
            if !agrees(expected, &found) {
                wrong.push(format!("{expression}\n  expected {expected}\n  found    {found:?}"));
            }
        }
        assert!(wrong.is_empty(), "{} of {}:\n{}", wrong.len(), GOLDEN.lines().count(), wrong.join("\n"));
    }

    #[test]
    fn a_rule_is_a_bool_or_empty() {
        let sizes = Sizes { quota: 100, db_size: 80, db_size_in_use: 30 };
        assert_eq!(holds("", &sizes), Ok(true));
        assert_eq!(holds("dbQuotaUsage > 0.7 && dbSizeFree == 50", &sizes), Ok(true));
        assert_eq!(holds("dbQuotaUsage > 0.8", &sizes), Ok(false));
        assert_eq!(holds("dbSize", &sizes).map_err(|e| e.text), Err("the rule isn't a boolean expression".to_owned()));
    }

    #[test]
    fn a_caret_marks_the_position_of_an_error() {
        let table = [
            ("dbSize > 1 &&", "  dbSize > 1 &&\n               ^"),
            ("\"é\" == dbSiz", "  \"é\" == dbSiz\n         ^"),
            ("1 + true", "  1 + true\n    ^"),
            ("\t@", "   @\n   ^"),
        ];
        for (rule, shown) in table {
            let error = holds(rule, &Sizes::EXAMPLE).expect_err(rule);
            assert_eq!(with_caret(rule, &error), shown);
        }
    }

    #[test]
    fn depth_has_a_bound() {
        // With the stack of a main thread, on which rules are evaluated.
        std::thread::Builder::new().stack_size(8 << 20).spawn(evaluate_deep_rules).unwrap().join().unwrap();
    }

    fn evaluate_deep_rules() {
        for rule in ["(".repeat(100_000), "-".repeat(2).replace("--", "- ").repeat(100_000), "[".repeat(100_000)] {
            let error = evaluate(&rule, &Sizes::EXAMPLE).expect_err("too deep");
            assert_eq!(error.text, "syntax error: expression is nested too deeply");
        }
        let wide = "1 + ".repeat(10_000) + "1";
        assert_eq!(evaluate(&wide, &Sizes::EXAMPLE), Ok(Value::Int(10_001)));
    }
}
