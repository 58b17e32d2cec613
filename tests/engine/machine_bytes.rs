//! Increments and deadlines keep the bytes and the hashes that nodes of 0.1.3 have for them.

use plimsoll::clock::UnixMillis;
use plimsoll::kv::{Action, Command, CommandResult, StateMachine, decode_command, encode_command};

/// Commands of one session. After each, the digest covers the cached result and the hash of its writes.
const COMMANDS: [(&str, &str); 7] = [
    // Add 5 for 500 ms.
    ("0100000000000000070100000000000361006e02030a01f40304", "57a6baaf99a8f21506f5c175269cefa7"),
    // Make room, add -300 and keep the deadline.
    ("0100000000000000070101000001000361006e0303d7040005", "763aa898e8d00f02e2050e234c6b9e8c"),
    // Add 1 until 9,000.
    (
        "0100000000000000070102000000000361006e02030202c03ea84604",
        "4446dc5aac04387a85d0513142376155",
    ),
    // Add the smallest integer, which overflows.
    (
        "0100000000000000070103000000000361006e0b03ffffffffffffffffff010005",
        "9f842ed24db003d9ade60694e506c8cc",
    ),
    // A declined increment.
    ("0100000000000000070104000000000361006e0203020003", "5c19ea1e9079efbdaefef4d8a9a28bf5"),
    // Put until 9,000.
    (
        "0100000000000000070105000000000361006b02030402c03ea84600",
        "73e24c82827b81cfaad4a8232e66c734",
    ),
    // Put and keep that deadline.
    (
        "0100000000000000070106000000000361006b02030603c03ea84602000000000000000704",
        "037829c77247b851fd0dc339b6f7a353",
    ),
];

#[test]
fn increments_and_deadlines_keep_their_bytes_and_hashes() {
    let now = UnixMillis(1_000);
    let mut machine = StateMachine::new(7);
    machine.apply(1, now, &Command::new(Action::OpenSession));

    let mut sums = Vec::new();
    for (index, (digits, digest)) in (2..).zip(COMMANDS) {
        let bytes = const_hex::decode(digits).unwrap();
        let command = decode_command(bytes.clone().into()).unwrap();
        assert_eq!(encode_command(&command), bytes, "{command:?}");

        if let CommandResult::Incremented { sum, .. } = machine.apply(index, now, &command).reply {
            sums.push(sum);
        }
        assert_eq!(machine.digest().to_string(), digest, "{command:?}");
    }
    assert_eq!(sums, [5, -295, -294]);
}

#[test]
fn increment_in_a_transaction_does_not_decode() {
    let decodes = |digits| decode_command(const_hex::decode(digits).unwrap().into()).is_ok();
    // An increment alone, the same in a transaction, and a put in its place.
    assert!(decodes("000000000361006e0203020004"));
    assert!(!decodes("00010001000361006e0203020004"));
    assert!(decodes("00010001000361006e0203020000"));
}
