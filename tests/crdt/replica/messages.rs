//! Tests encoded messages, and summaries that are sent in place of digests.

use super::*;

/// Replicas with equal coverage need only a few bytes to confirm it.
#[test]
fn summary_replaces_the_digest_for_equal_coverage() {
    let (mut one, mut other) = pair();
    for number in 0..100 {
        one.put(&key(number), value(number), None, NOW).unwrap();
    }
    one.delete(&key(1), NOW).unwrap();
    exchange(&mut other, &mut one, NOW);
    let summary = through_bytes(&other.summary(MemberId(1), NOW).unwrap());
    let digest = other.digest(MemberId(1), NOW).unwrap();
    let mut told = one.clone();
    assert_eq!(one.handle(summary, NOW), told.handle(digest, NOW));
    assert_eq!(one, told);
    one.drop_tombstones(10, NOW);
    assert_eq!(one.status().dropped, 1, "who sent it covers the delete");
}

/// Whichever of the two is ahead, and also if they only know of other incarnations.
#[test]
fn replica_requests_the_digest_if_the_summary_differs() {
    let asks = |from: &Replica, to: &mut Replica| {
        let before = to.clone();
        let summary = from.summary(to.author().member, NOW).unwrap();
        let wish = through_bytes(&to.handle(summary, NOW).reply.unwrap());
        assert_eq!((&wish.body, &*to), (&Body::WantDigest, &before), "nothing is learnt by it");
        let digest = from.clone().handle(wish, NOW).reply.unwrap();
        assert_eq!(Some(&digest), from.digest(to.author().member, NOW).as_ref());
        to.handle(digest, NOW).is_behind
    };
    let (mut one, mut other) = pair();
    one.delete(&key("a"), NOW).unwrap();
    assert!(asks(&one, &mut other));
    assert!(!asks(&other, &mut one));
    exchange(&mut other, &mut one, NOW);
    let mut again = begin(start(2, 2, 2));
    exchange(&mut again, &mut one.clone(), NOW);
    assert!(!asks(&again, &mut one), "it covers the same in another incarnation");
    assert_eq!(begin(start(2, 2, 3)).summary(MemberId(1), NOW), None, "it has not joined");
}

/// Messages of every kind.
fn messages() -> Vec<Envelope> {
    let (mut one, mut other) = pair();
    for number in 0..20 {
        one.put(&key(number), value(number), Ttl::from_ms(9).unwrap(), NOW).unwrap();
    }
    one.delete(&key(3), NOW).unwrap();
    one.put(&key(4), value("again"), None, NOW).unwrap();
    let pushes: Vec<PushedWrite> = one.poll_push().unwrap();
    let ask = other.start_exchange(MemberId(1), NOW);
    let answer = one.handle(ask.clone(), NOW).reply.unwrap();
    let digest = one.digest(MemberId(2), NOW).unwrap();
    let summary = one.summary(MemberId(2), NOW).unwrap();
    let wish = other.clone().handle(summary.clone(), NOW).reply.unwrap();
    let mut messages = vec![one.push(MemberId(2), pushes, NOW), ask, answer];
    messages.extend([digest, summary, wish]);
    let (mut one, mut other) = set_back();
    messages.extend(exchange_messages(&mut other, &mut one, NOW));
    messages
}

#[test]
fn replica_messages_round_trip_and_malformed_ones_are_rejected() {
    for envelope in messages() {
        let bytes = envelope.encode();
        assert_eq!(Envelope::decode(bytes.clone()).unwrap(), envelope);
        for length in 0..bytes.len() {
            assert!(Envelope::decode(bytes.slice(..length)).is_err());
        }
        let longer = [&bytes[..], &[0]].concat();
        assert!(Envelope::decode(longer.into()).is_err());
        for place in 0..bytes.len() {
            for bit in 0..8 {
                let mut flipped = bytes.to_vec();
                flipped[place] ^= 1 << bit;
                let flipped = Bytes::from(flipped);
                if let Ok(read) = Envelope::decode(flipped.clone()) {
                    assert_eq!(read.encode(), flipped, "what is read is what was written");
                }
            }
        }
    }
}

/// The successor of a counter must not overflow.
#[test]
fn message_with_the_maximum_counter_is_rejected() {
    let mut refused = 0;
    for mut envelope in messages() {
        let (author, pristine) = (envelope.from, envelope.clone());
        match &mut envelope.body {
            Body::Push(pushed) => {
                let mut superseding = pristine;
                let entry = &pushed[0].entry;
                pushed[0].entry = Entry::delete(&entry.key(), entry.stamp(), u64::MAX);
                let Body::Push(pushed) = &mut superseding.body else { unreachable!("it is one") };
                pushed[0].superseded.push(WriteId { author, counter: u64::MAX });
                assert!(Envelope::decode(superseding.encode()).is_err());
            }
            Body::Answer(answer) => _ = answer.collected.insert(author, u64::MAX),
            Body::Digest(image) => {
                _ = image.received_writes.insert(WriteId { author, counter: u64::MAX })
            }
            Body::Ask(_) | Body::Summary(_) | Body::WantDigest => continue,
        }
        let error = Envelope::decode(envelope.encode()).unwrap_err();
        assert!(error.what.contains("counter"), "{error}");
        refused += 1;
    }
    assert!(refused >= 3);
}

#[test]
fn message_for_or_from_an_unexpected_member_is_ignored() {
    let (_, other) = pair();
    for mut envelope in messages() {
        for (from, to) in [(1, 3), (2, 2), (7, 2)] {
            envelope.from.member = MemberId(from);
            envelope.to = MemberId(to);
            if let Body::Push(_) | Body::Ask(_) = envelope.body {
                let mut replica = other.clone();
                assert_eq!(replica.handle(envelope.clone(), NOW).reply, None);
                assert_eq!(replica, other);
            }
        }
    }
}

/// The hexadecimal digits of a block of the page.
fn block(name: &str) -> String {
    let page = include_str!("../../../docs/design/crdt.md");
    let (_, rest) = page.split_once(&format!("```hex {name}\n")).unwrap();
    rest.split("```").next().unwrap().split_whitespace().collect()
}

/// A message of each kind, and one more of the walk.
#[test]
fn encoded_messages_match_the_documented_bytes() {
    let (mut one, mut other) = pair();
    one.put(&key("a"), value(1), None, NOW).unwrap();
    let pushes = one.poll_push().unwrap();
    let push = one.push(MemberId(2), pushes, NOW);
    let digest = one.digest(MemberId(2), NOW).unwrap();
    let summary = one.summary(MemberId(2), NOW).unwrap();
    let wish = other.handle(summary.clone(), NOW).reply.unwrap();
    let ask = other.start_exchange(MemberId(1), NOW);
    let answer = one.handle(ask.clone(), NOW).reply.unwrap();
    let mut nodes = ask.clone();
    let Body::Ask(step) = &mut nodes.body else { panic!("it is one") };
    step.query = ExchangeQuery::Nodes(TrieComparison::new().next_nodes(other.map().trie(), 1));
    let found = one.handle(nodes.clone(), NOW).reply.unwrap();
    for (name, envelope) in [
        ("push", push),
        ("digest", digest),
        ("summary", summary),
        ("want-digest", wish),
        ("ask", ask),
        ("answer", answer),
        ("ask-nodes", nodes),
        ("answer-leaf", found),
    ] {
        let bytes = envelope.encode();
        let written: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(written, block(name), "{name}");
    }
}
