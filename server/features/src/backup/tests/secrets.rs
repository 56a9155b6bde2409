//! Passwords and secret keys are not compressed, in the log or in a checkpoint.

use super::*;

#[test]
fn only_secrets_are_stored_as_they_are() {
    let [public, secret, password] = ["public ", "secret ", "password "].map(|word| word.repeat(100));
    let write = |data: &mut Data| {
        for (key, value) in [("a", &public), ("secret/a", &secret), ("b", &public)] {
            data.put(key, value.as_bytes(), 0);
        }
        data.entry(|store| store.system_put(SystemBucket::AuthUsers, b"user", password.as_bytes()).unwrap());
    };
    let (site, mut data) = (Site::new(), Data::new());
    write(&mut data);
    let mut member = site.start_single(data);
    write(&mut member.data);
    member.rounds();
    for kind in ["/log/", "/checkpoint/"] {
        let read = |name| std::fs::read(site.directory().join(name)).unwrap();
        let stored: Vec<u8> = site.names(kind).into_iter().flat_map(read).collect();
        let is_stored = |text: &String| stored.windows(text.len()).any(|bytes| bytes == text.as_bytes());
        assert_eq!([&public, &secret, &password].map(is_stored), [false, true, true], "{kind}");
    }
    assert_eq!(site.contents(Target::Newest), member.data.contents());
}
