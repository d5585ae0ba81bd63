//! Two servers and a tiebreaker lose each node and each link, one after the other, in every order: whoever can go on does,
//! and whoever lacks a completed write does not.

use crate::story::Story;
use std::fmt;

/// Losses in a row. A third one may still leave somebody with quorum, a fourth never does.
const LENGTH: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    Node(char),
    Link(char, char),
}

const LOSSES: [Loss; 6] = [
    Loss::Node('a'),
    Loss::Node('b'),
    Loss::Node('t'),
    Loss::Link('a', 'b'),
    Loss::Link('a', 't'),
    Loss::Link('b', 't'),
];

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(n) => write!(f, "crash {n}"),
            Self::Link(n, m) => write!(f, "cut {n} {m}"),
        }
    }
}

/// What the guide promises, and nothing else: it knows no packet and no state.
struct Expected {
    lost: Vec<Loss>,
    /// Who was Primary last.
    primary: char,
    /// Every completed write is there.
    complete: Vec<char>,
    /// The tiebreaker keeps a quorum that there was, and makes no new one.
    quorate: Vec<char>,
    /// It has decided for this server, which needs it no more.
    decided: Vec<char>,
}

impl Expected {
    fn is_up(&self, n: char) -> bool {
        !self.lost.contains(&Loss::Node(n))
    }

    fn sees(&self, n: char, m: char) -> bool {
        let cut = self.lost.contains(&Loss::Link(n, m)) || self.lost.contains(&Loss::Link(m, n));
        self.is_up(n) && self.is_up(m) && !cut
    }

    fn loses(&mut self, loss: Loss) {
        self.lost.push(loss);
        if self.sees('a', 'b') {
            return;
        }
        for n in ['a', 'b'] {
            if self.quorate.contains(&n) && self.sees(n, 't') {
                self.decided.push(n);
            } else if !self.decided.contains(&n) {
                self.quorate.retain(|m| *m != n);
            }
        }
        if self.can_write() && self.sees(self.primary, 't') {
            // The other one learns from the tiebreaker that it is outdated, or will.
            self.complete.retain(|n| *n == self.primary);
        }
    }

    fn can_write(&self) -> bool {
        self.quorate.contains(&self.primary)
    }

    fn writes(&mut self) {
        let primary = self.primary;
        let both = self.sees('a', 'b');
        self.complete.retain(|n| *n == primary || both);
    }

    /// Whether the other server may take over.
    fn can_take_over(&self, other: char) -> bool {
        // The Primary is alive, and somebody here can ask it.
        let busy = self.can_write();
        self.quorate.contains(&other) && self.complete.contains(&other) && !busy
    }
}

fn orders(length: usize) -> Vec<Vec<Loss>> {
    let mut all = vec![Vec::new()];
    for _ in 0..length {
        let longer = |order: &Vec<Loss>| {
            let order = order.clone();
            let rest = LOSSES.into_iter().filter(|loss| !order.contains(loss)).collect::<Vec<_>>();
            rest.into_iter().map(move |loss| [order.clone(), vec![loss]].concat())
        };
        all = all.iter().flat_map(longer).collect();
    }
    all
}

fn run(order: &[Loss]) {
    let mut run = Story::new();
    let begin = "nodes a b t\ndiskless t\noption all quorum majority\noption all on-no-quorum io-error\nup\n\
                 wait connected\nnew-current-uuid a clear-bitmap\nwait uptodate\npromote a\nwrite a 0 4k";
    for line in begin.lines() {
        run.does(line);
    }
    let mut expected = Expected {
        lost: Vec::new(),
        primary: 'a',
        complete: vec!['a', 'b'],
        quorate: vec!['a', 'b'],
        decided: vec![],
    };
    for loss in order {
        run.does(&loss.to_string());
        run.does("run 30s");
        expected.loses(*loss);
        if expected.is_up(expected.primary) {
            let written = run.does(&format!("write {} 0 4k", expected.primary));
            if written != expected.can_write() {
                run.fail(&format!("{} was to write: {}", expected.primary, expected.can_write()));
            }
        }
        if expected.can_write() {
            expected.writes();
        }
        let other = if expected.primary == 'a' { 'b' } else { 'a' };
        if !expected.is_up(other) {
            continue;
        }
        // One that lost its quorum as Primary still is one, by name.
        let goes_on = run.does(&format!("promote {other}")) && run.does(&format!("write {other} 4k 4k"));
        if goes_on != expected.can_take_over(other) {
            run.fail(&format!("{other} was to take over: {}", expected.can_take_over(other)));
        }
        if goes_on {
            expected.primary = other;
            expected.writes();
        }
    }
}

#[test]
fn whoever_can_go_on_does_and_nobody_else() {
    let orders = orders(LENGTH);
    assert_eq!(orders.len(), 120);
    let (first, second) = orders.split_at(orders.len() / 2);
    std::thread::scope(|s| {
        let other = s.spawn(|| second.iter().for_each(|order| run(order)));
        first.iter().for_each(|order| run(order));
        other.join().unwrap();
    });
}
