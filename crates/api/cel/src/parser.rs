//! The parser: builds the syntax tree by operator precedence, with limited depth.

use std::sync::Arc;

use super::ast::{
    Bind, Call, Comprehension, Element, Entry, Expr, Index, Literal, MAX_DEPTH, Macro, Node,
    Select, Struct, with_stack,
};
use super::lexer::{LiteralToken, Token, TokenKind, is_reserved, tokenize};

/// Maximum nesting of parentheses, calls, lists and conditionals. Each level takes several stack
/// frames.
const MAX_NESTING: u16 = 100;

type Issue = (u32, String);
type Parsed = Result<Node, Issue>;

/// Binary operators, from the lowest precedence to the highest. `&&` and `||` are parsed
/// separately, as chains.
const BINARY: &[&[(&str, &str)]] = &[
    &[
        ("==", "_==_"),
        ("!=", "_!=_"),
        ("<=", "_<=_"),
        (">=", "_>=_"),
        ("<", "_<_"),
        (">", "_>_"),
        ("in", "@in"),
    ],
    &[("+", "_+_"), ("-", "_-_")],
    &[("*", "_*_"), ("/", "_/_"), ("%", "_%_")],
];

/// Parses an expression. `has_bind` enables the macro `cel.bind`.
pub(super) fn parse(source: &str, has_bind: bool) -> Parsed {
    let mut parser = Parser { tokens: tokenize(source)?, next: 0, nesting: 0, has_bind };
    let node = parser.expression()?;
    match &parser.peek().kind {
        TokenKind::End => Ok(node),
        // The parser of cel-go recovers from a single surplus token, and calls it "extraneous"
        // instead of "mismatched".
        _ if parser.next + 2 == parser.tokens.len() => (parser.unexpected("<EOF>"))
            .map_err(|(offset, text)| (offset, text.replacen("mismatched", "extraneous", 1))),
        _ => parser.unexpected("<EOF>"),
    }
}

struct Parser {
    tokens: Vec<Token>,
    next: usize,
    nesting: u16,
    has_bind: bool,
}

impl Parser {
    fn peek(&self) -> &Token {
        // The last token is `End`, which repeats forever.
        &self.tokens[self.next.min(self.tokens.len() - 1)]
    }

    fn advance(&mut self) -> Token {
        let token = self.peek().clone();
        self.next += 1;
        token
    }

    fn is_next(&self, sign: &str) -> bool {
        matches!(&self.peek().kind, TokenKind::Punct(matched) if *matched == sign)
    }

    fn consume(&mut self, sign: &str) -> bool {
        let matched = self.is_next(sign);
        self.next += usize::from(matched);
        matched
    }

    fn expect(&mut self, sign: &str) -> Result<(), Issue> {
        if self.consume(sign) {
            return Ok(());
        }
        self.unexpected(&format!("'{sign}'")).map(|_| ())
    }

    fn unexpected(&self, expected: &str) -> Parsed {
        let token = self.peek();
        let matched: &str = match &token.kind {
            TokenKind::Punct(sign) => sign,
            TokenKind::Name(name) | TokenKind::Quoted(name) => name,
            TokenKind::Literal(_) => "literal",
            TokenKind::End => "<EOF>",
        };
        Err((
            token.offset,
            format!("Syntax error: mismatched input '{matched}' expecting {expected}"),
        ))
    }

    /// Creates a node, unless the tree would become too deep.
    fn node(offset: u32, child_depth: u16, expr: Expr) -> Parsed {
        if child_depth >= MAX_DEPTH {
            return Err((offset, format!("max recursion depth exceeded: {MAX_DEPTH}")));
        }
        Ok(Node::new(offset, child_depth, expr))
    }

    fn expression(&mut self) -> Parsed {
        if self.nesting >= MAX_NESTING {
            let message = format!("max recursion depth exceeded: {MAX_NESTING}");
            return Err((self.peek().offset, message));
        }
        self.nesting += 1;
        let parsed = with_stack(|| self.conditional());
        self.nesting -= 1;
        parsed
    }

    fn conditional(&mut self) -> Parsed {
        let condition = self.chain("||")?;
        let offset = self.peek().offset;
        if !self.consume("?") {
            return Ok(condition);
        }
        let then = self.chain("||")?;
        self.expect(":")?;
        let otherwise = self.expression()?;
        let child_depth = condition.depth.max(then.depth).max(otherwise.depth);
        let parts = Box::new([condition, then, otherwise]);
        Self::node(offset, child_depth, Expr::If(parts))
    }

    fn chain(&mut self, sign: &'static str) -> Parsed {
        let is_or = sign == "||";
        let first = self.term(is_or)?;
        let offset = self.peek().offset;
        if !self.is_next(sign) {
            return Ok(first);
        }
        let mut terms = vec![first];
        while self.consume(sign) {
            terms.push(self.term(is_or)?);
        }
        let child_depth = deepest(&terms);
        let expr = if is_or { Expr::Or(terms) } else { Expr::And(terms) };
        Self::node(offset, child_depth, expr)
    }

    fn term(&mut self, is_or: bool) -> Parsed {
        if is_or { self.chain("&&") } else { self.binary(0) }
    }

    fn binary(&mut self, level: usize) -> Parsed {
        let Some(operators) = BINARY.get(level) else {
            return self.unary();
        };
        let mut left = self.binary(level + 1)?;
        loop {
            let matched = operators.iter().find(|(sign, _)| self.is_next(sign));
            let Some((_, function)) = matched else {
                return Ok(left);
            };
            let offset = self.advance().offset;
            let right = self.binary(level + 1)?;
            left = Self::call(offset, function, None, vec![left, right])?;
        }
    }

    fn unary(&mut self) -> Parsed {
        let mut signs: Vec<(u32, &'static str)> = Vec::new();
        while let TokenKind::Punct(sign @ ("!" | "-")) = self.peek().kind {
            let offset = self.advance().offset;
            // Two equal signs in a row cancel out.
            match signs.last() {
                Some((_, last)) if *last == sign => {
                    signs.pop();
                }
                _ => signs.push((offset, sign)),
            }
        }
        let mut node = self.member(&mut signs)?;
        for (offset, sign) in signs.into_iter().rev() {
            let function = if sign == "!" { "!_" } else { "-_" };
            node = Self::call(offset, function, None, vec![node])?;
        }
        Ok(node)
    }

    fn member(&mut self, signs: &mut Vec<(u32, &'static str)>) -> Parsed {
        let mut node = self.primary(signs)?;
        loop {
            let offset = self.peek().offset;
            if self.consume(".") {
                node = self.selection(offset, node)?;
            } else if self.consume("[") {
                let is_optional = self.consume("?");
                let key = self.expression()?;
                self.expect("]")?;
                let child_depth = node.depth.max(key.depth);
                let index = Index { operand: node, key, is_optional };
                node = Self::node(offset, child_depth, Expr::Index(Box::new(index)))?;
            } else if self.is_next("{")
                && let Some(name) = Select::qualified(&node)
            {
                self.next += 1;
                let (fields, child_depth) = self.entries(Self::field_name)?;
                let name = name.into();
                node = Self::node(offset, child_depth, Expr::Struct(Struct { name, fields }))?;
            } else {
                return Ok(node);
            }
        }
    }

    fn selection(&mut self, offset: u32, operand: Node) -> Parsed {
        let is_optional = self.consume("?");
        let (field, is_quoted): (Arc<str>, bool) = match &self.peek().kind {
            TokenKind::Name(name) => (name.clone(), false),
            TokenKind::Quoted(name) => (name.clone(), true),
            _ => return self.unexpected("IDENTIFIER"),
        };
        self.next += 1;
        let open = self.peek().offset;
        if !is_quoted && !is_optional && self.consume("(") {
            let arguments = self.arguments()?;
            let is_cel = matches!(&operand.expr, Expr::Name(name) if &**name == "cel");
            if !self.has_bind || !is_cel || &*field != "bind" {
                return Self::member_call(open, field, operand, arguments);
            }
            return match <[Node; 3]>::try_from(arguments) {
                Ok(arguments) => Self::bind(arguments, open),
                Err(arguments) => Self::member_call(open, field, operand, arguments),
            };
        }
        let child_depth = operand.depth;
        let select = Select { operand, field, is_optional, is_test: false };
        Self::node(offset, child_depth, Expr::Select(Box::new(select)))
    }

    fn arguments(&mut self) -> Result<Vec<Node>, Issue> {
        let mut arguments = Vec::new();
        while !self.consume(")") {
            arguments.push(self.expression()?);
            if !self.is_next(")") {
                self.expect(",")?;
            }
        }
        Ok(arguments)
    }

    fn primary(&mut self, signs: &mut Vec<(u32, &'static str)>) -> Parsed {
        let token = self.peek().clone();
        match token.kind {
            TokenKind::Literal(LiteralToken(literal)) => {
                self.next += 1;
                Self::node(token.offset, 0, Expr::Literal(signed(literal, signs)))
            }
            TokenKind::Name(name) => {
                self.next += 1;
                self.identifier_or_call(token.offset, name)
            }
            TokenKind::Punct(".") => {
                self.next += 1;
                let TokenKind::Name(name) = self.peek().kind.clone() else {
                    return self.unexpected("IDENTIFIER");
                };
                self.next += 1;
                self.identifier_or_call(token.offset, name)
            }
            TokenKind::Punct("(") => {
                self.next += 1;
                let node = self.expression()?;
                self.expect(")")?;
                Ok(node)
            }
            TokenKind::Punct("[") => {
                self.next += 1;
                self.list(token.offset)
            }
            TokenKind::Punct("{") => {
                self.next += 1;
                self.map(token.offset)
            }
            _ => self.unexpected("{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}"),
        }
    }

    fn identifier_or_call(&mut self, offset: u32, name: Arc<str>) -> Parsed {
        if is_reserved(&name) {
            return Err((offset, format!("reserved identifier: {name}")));
        }
        let open = self.peek().offset;
        if !self.consume("(") {
            return Self::node(offset, 0, Expr::Name(name));
        }
        let mut arguments = self.arguments()?;
        if &*name != "has" || arguments.len() != 1 {
            return Self::call(open, &name, None, arguments);
        }
        match arguments.pop() {
            Some(Node { expr: Expr::Select(mut select), depth, .. }) => {
                select.is_test = true;
                Self::node(open, depth - 1, Expr::Select(select))
            }
            _ => Err((open, "invalid argument to has() macro".to_owned())),
        }
    }

    fn list(&mut self, offset: u32) -> Parsed {
        let mut elements = Vec::new();
        let mut child_depth = 0;
        while !self.consume("]") {
            let is_optional = self.consume("?");
            let value = self.expression()?;
            child_depth = value.depth.max(child_depth);
            elements.push(Element { value, is_optional });
            if !self.is_next("]") {
                self.expect(",")?;
            }
        }
        Self::node(offset, child_depth, Expr::List(elements))
    }

    fn map(&mut self, offset: u32) -> Parsed {
        let (entries, child_depth) = self.entries(Self::expression)?;
        Self::node(offset, child_depth, Expr::Map(entries))
    }

    fn field_name(&mut self) -> Parsed {
        let (TokenKind::Name(name) | TokenKind::Quoted(name)) = self.peek().kind.clone() else {
            return self.unexpected("IDENTIFIER");
        };
        self.next += 1;
        // Errors about a field point to its colon.
        Self::node(self.peek().offset, 0, Expr::Literal(Literal::String(name)))
    }

    /// Parses the entries of a map or a struct up to the closing brace. Also returns the depth of
    /// the deepest.
    fn entries(&mut self, key: fn(&mut Self) -> Parsed) -> Result<(Vec<Entry>, u16), Issue> {
        let mut entries = Vec::new();
        let mut child_depth = 0;
        while !self.consume("}") {
            let is_optional = self.consume("?");
            let key = key(self)?;
            self.expect(":")?;
            let value = self.expression()?;
            child_depth = key.depth.max(value.depth).max(child_depth);
            entries.push(Entry { key, value, is_optional });
            if !self.is_next("}") {
                self.expect(",")?;
            }
        }
        Ok((entries, child_depth))
    }

    fn call(offset: u32, function: &str, target: Option<Node>, arguments: Vec<Node>) -> Parsed {
        let child_depth = deepest(&arguments).max(target.as_ref().map_or(0, |target| target.depth));
        let call = Call {
            function: function.into(),
            target: target.map(Box::new),
            arguments,
            pattern: None,
        };
        Self::node(offset, child_depth, Expr::Call(call))
    }

    fn bind([name, value, body]: [Node; 3], offset: u32) -> Parsed {
        let Expr::Name(bound) = name.expr else {
            let message = "cel.bind() variable names must be simple identifiers";
            return Err((name.offset, message.to_owned()));
        };
        let child_depth = value.depth.max(body.depth);
        let bind = Bind { name: bound, value, body };
        Self::node(offset, child_depth, Expr::Bind(Box::new(bind)))
    }

    fn member_call(offset: u32, name: Arc<str>, target: Node, mut arguments: Vec<Node>) -> Parsed {
        let Some((kind, has_two_variables)) = Macro::from_call(&name, arguments.len()) else {
            return Self::call(offset, &name, Some(target), arguments);
        };
        let child_depth = deepest(&arguments).max(target.depth);
        let n_names = if has_two_variables { 2 } else { 1 };
        let rest = arguments.split_off(n_names);
        let mut names = Vec::new();
        for argument in arguments {
            match argument.expr {
                Expr::Name(name) => names.push(name),
                _ => return Err((argument.offset, "argument must be a simple name".to_owned())),
            }
        }
        let mut rest = rest.into_iter().rev();
        let (Some(body), filter) = (rest.next(), rest.next()) else {
            return Err((offset, "macro has no body".to_owned()));
        };
        let mut names = names.into_iter();
        let matched = Comprehension {
            kind,
            range: target,
            name: names.next().unwrap_or_else(|| "".into()),
            second: names.next(),
            filter,
            body,
        };
        Self::node(offset, child_depth, Expr::Comprehension(Box::new(matched)))
    }
}

/// Folds a preceding minus sign into a numeric literal.
fn signed(literal: Literal, signs: &mut Vec<(u32, &'static str)>) -> Literal {
    if !matches!(signs.last(), Some((_, "-"))) {
        return literal;
    }
    match literal {
        Literal::Int(i64::MIN) => {
            signs.pop();
            Literal::Int(i64::MIN)
        }
        Literal::Int(value) => {
            signs.pop();
            Literal::Int(-value)
        }
        Literal::Double(value) => {
            signs.pop();
            Literal::Double(-value)
        }
        other => other,
    }
}

fn deepest(nodes: &[Node]) -> u16 {
    nodes.iter().map(|node| node.depth).max().unwrap_or(0)
}
