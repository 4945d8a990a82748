//! Checks the function calls of a new policy. OPA does so when it compiles a policy, but the interpreter only
//! when it reaches a call, which may be long after the policy was set.

use super::glob;
use regorus::unstable::{BUILTINS, Expr, Literal, Module, Query, Ref, Rule, RuleHead};
use std::collections::BTreeMap;

/// Nodes would disagree about a policy that calls this function.
const RANDOM_FUNCTION: &str = "rand.intn";

/// Returns the first call that cannot work, with its position.
pub(super) fn check(module: &Module) -> Result<(), String> {
    let (mut own_functions, mut pending) = (BTreeMap::new(), Vec::new());
    for rule in &module.policy {
        match &**rule {
            Rule::Default { refr, args, value, .. } => {
                own_functions.extend((!args.is_empty()).then(|| (dotted_name(refr), args.len())));
                pending.push(value);
            }
            Rule::Spec { head, bodies, .. } => {
                let assignment = match head {
                    RuleHead::Compr { refr, assign, .. } => {
                        pending.push(refr);
                        assign.as_ref()
                    }
                    RuleHead::Set { refr, key, .. } => {
                        pending.extend(key.iter().chain([refr]));
                        None
                    }
                    RuleHead::Func { refr, args, assign, .. } => {
                        own_functions.insert(dotted_name(refr), args.len());
                        assign.as_ref()
                    }
                };
                let assignments = bodies.iter().filter_map(|body| body.assign.as_ref()).chain(assignment);
                pending.extend(assignments.map(|assignment| &assignment.value));
                bodies.iter().for_each(|body| push_query(&body.query, &mut pending));
            }
        }
    }
    while let Some(expression) = pending.pop() {
        if let Expr::Call { span, fcn, params, .. } = &**expression {
            let name = resolve(module, &dotted_name(fcn));
            let arity = own_functions.get(&name).copied();
            check_call(&name, arity, params)
                .map_err(|why| format!("policy:{}:{}: {why}", span.line, span.col))?;
        }
        push_operands(expression, &mut pending);
    }
    Ok(())
}

fn check_call(name: &str, own_arity: Option<usize>, arguments: &[Ref<Expr>]) -> Result<(), String> {
    let built_in =
        BUILTINS.get(name).filter(|_| name != RANDOM_FUNCTION).map(|(_, arity)| usize::from(*arity));
    let Some(arity) = own_arity.or(built_in).or((name == "print").then_some(arguments.len())) else {
        return Err(format!(
            "the function {name} does not exist here: use the core built-in functions, or those for regular \
             expressions, globs and semantic versions"
        ));
    };
    // One more argument receives the result.
    if !(arity..=arity + 1).contains(&arguments.len()) {
        return Err(format!("the function {name} takes {arity} arguments, not {}", arguments.len()));
    }
    if let ("glob.match", Some(Expr::String { value, .. } | Expr::RawString { value, .. })) =
        (name, arguments.first().map(|argument| &**argument))
        && let Ok(pattern) = value.as_string()
    {
        glob::compile(pattern, &[]).map_err(|error| error.to_string())?;
    }
    Ok(())
}

/// Expands an imported name, and makes a name in the policy's own package relative.
fn resolve(module: &Module, name: &str) -> String {
    let first = name.split('.').next().unwrap_or_default();
    let imported = module.imports.iter().find_map(|import| {
        let path = dotted_name(&import.refr);
        let alias = import.r#as.as_ref().map_or(path.rsplit('.').next()?, |alias| alias.text());
        (alias == first && path.starts_with("data.")).then(|| format!("{path}{}", &name[first.len()..]))
    });
    let full = imported.unwrap_or_else(|| name.to_owned());
    full.strip_prefix(&format!("data.{}.", dotted_name(&module.package.refr))).unwrap_or(&full).to_owned()
}

fn dotted_name(reference: &Expr) -> String {
    match reference {
        Expr::RefDot { refr, field: (field, _), .. } => format!("{}.{}", dotted_name(refr), field.text()),
        Expr::RefBrack { refr, index, .. } => format!("{}.{}", dotted_name(refr), dotted_name(index)),
        other => other.span().text().to_owned(),
    }
}

fn push_query<'a>(query: &'a Query, pending: &mut Vec<&'a Ref<Expr>>) {
    for statement in &query.stmts {
        pending.extend(statement.with_mods.iter().map(|modifier| &modifier.r#as));
        match &statement.literal {
            Literal::SomeVars { .. } => {}
            Literal::SomeIn { key, value, collection, .. } => {
                pending.extend(key.iter().chain([value, collection]))
            }
            Literal::Expr { expr, .. } | Literal::NotExpr { expr, .. } => pending.push(expr),
            Literal::Every { domain, query, .. } => {
                pending.push(domain);
                push_query(query, pending);
            }
        }
    }
}

fn push_operands<'a>(expression: &'a Expr, pending: &mut Vec<&'a Ref<Expr>>) {
    match expression {
        Expr::String { .. }
        | Expr::RawString { .. }
        | Expr::Number { .. }
        | Expr::Bool { .. }
        | Expr::Null { .. }
        | Expr::Var { .. } => {}
        Expr::Array { items, .. } | Expr::Set { items, .. } | Expr::Call { params: items, .. } => {
            pending.extend(items);
        }
        Expr::Object { fields, .. } => pending.extend(fields.iter().flat_map(|(_, key, value)| [key, value])),
        Expr::ArrayCompr { term, query, .. } | Expr::SetCompr { term, query, .. } => {
            pending.push(term);
            push_query(query, pending);
        }
        Expr::ObjectCompr { key, value, query, .. } => {
            pending.extend([key, value]);
            push_query(query, pending);
        }
        Expr::UnaryExpr { expr: operand, .. } | Expr::RefDot { refr: operand, .. } => pending.push(operand),
        Expr::RefBrack { refr: lhs, index: rhs, .. }
        | Expr::BinExpr { lhs, rhs, .. }
        | Expr::BoolExpr { lhs, rhs, .. }
        | Expr::ArithExpr { lhs, rhs, .. }
        | Expr::AssignExpr { lhs, rhs, .. } => pending.extend([lhs, rhs]),
        Expr::Membership { key, value, collection, .. } => {
            pending.extend(key.iter().chain([value, collection]))
        }
    }
}
