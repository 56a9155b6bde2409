use std::path::PathBuf;

use aws_lc_rs::hmac;

use super::*;

/// Test keys, and the tokens that etcd 3.7.1 issued to root with each of them.
const KEYS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/keys/");
const TOKENS: &str = include_str!("../../../tests/keys/tokens.txt");

fn options(method: &str, public: Option<&str>, private: Option<&str>) -> JwtOptions {
    let path = |name: &str| PathBuf::from(format!("{KEYS}{name}"));
    JwtOptions {
        sign_method: method.into(),
        public_key: public.map(path),
        private_key: private.map(path),
        ttl: Duration::from_secs(60),
    }
}

fn open(method: &str, public: Option<&str>, private: Option<&str>) -> Result<Jwt, KeyError> {
    Jwt::open(&options(method, public, private))
}

fn files(method: &str) -> (&'static str, Option<&'static str>) {
    match method {
        "ES256" => ("p256.pem", Some("p256.pub")),
        "ES384" => ("p384.pem", Some("p384.pub")),
        "ES512" => ("p521.pem", Some("p521.pub")),
        "EdDSA" => ("ed25519.pem", Some("ed25519.pub")),
        method if method.starts_with("HS") => ("hmac.key", None),
        _ => ("rsa.pem", Some("rsa.pub")),
    }
}

fn user(jwt: &Jwt, token: &str) -> Option<(String, Option<u64>)> {
    let (token, _) = jwt.read(token.as_bytes())?;
    Some((token.login.user.to_string(), token.revision))
}

#[test]
fn tokens_of_every_method_are_etcds() {
    let mut methods = 0;
    for line in TOKENS.lines() {
        let (method, token) = line.split_once(' ').unwrap();
        let (private, public) = files(method);
        let both = open(method, public, Some(private)).unwrap();
        let root = Some(("root".to_owned(), Some(4)));
        assert_eq!(user(&both, token), root, "{method}");
        let own = both.sign("alice", 9).unwrap();
        assert_eq!(user(&both, &own), Some(("alice".into(), Some(9))), "{method}");
        if let Some(public) = public {
            let verifier = open(method, Some(public), None).unwrap();
            assert_eq!((user(&verifier, token), user(&verifier, &own).is_some()), (root, true), "{method}");
            assert_eq!(verifier.sign("alice", 9), Err(VERIFY_ONLY));
        }
        // Changing any byte invalidates the token.
        let changed = |at: usize| {
            let mut changed = own.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            both.read(&changed).is_some()
        };
        // The last base64 character has unused bits.
        let accepted: Vec<usize> = (0..own.len() - 1).step_by(7).filter(|at| changed(*at)).collect();
        assert_eq!(accepted, [] as [usize; 0], "{method}: {own}");
        methods += 1;
    }
    assert_eq!(methods, 13);
}

type Signer<'k> = &'k dyn Fn(&[u8]) -> Vec<u8>;

fn forged(header: &str, claims: impl AsRef<[u8]>, sign: Signer<'_>) -> String {
    let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
    let signature = URL_SAFE_NO_PAD.encode(sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

const RS256: &str = r#"{"alg":"RS256","typ":"JWT"}"#;
const ROOT: &str = r#"{"username":"root","revision":4,"exp":99999999999}"#;

/// Tokens signed with another key or another method.
fn wrongly_signed(genuine: Signer<'_>) -> Vec<String> {
    let public = std::fs::read(format!("{KEYS}rsa.pub")).unwrap();
    let text = String::from_utf8(public.clone()).unwrap();
    let other_key = aws_lc_rs::signature::Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let with = |secret: &[u8], message: &[u8]| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message).as_ref().to_vec()
    };
    let others: [Signer<'_>; 6] = [
        &|_| Vec::new(),
        &|_| vec![0; 256],
        &|message| with(&public, message),
        &|message| with(text.trim_end().as_bytes(), message),
        &|message| with(b"", message),
        &|message| other_key.sign(message).as_ref().to_vec(),
    ];
    let headers = [
        RS256,
        r#"{"alg":"none"}"#,
        r#"{"alg":"HS256"}"#,
        r#"{"alg":"EdDSA","jwk":{"kty":"OKP","crv":"Ed25519","x":"6kqaDVvVz2xpTd1YHTjmGmvEeyz9zUN3lGJ3JRxLZnk"}}"#,
        r#"{"alg":"RS256","kid":"../../../../dev/null"}"#,
        r#"{"alg":"RS256","jku":"https://127.0.0.1/keys.json","x5u":"https://127.0.0.1/crt.pem"}"#,
    ];
    let mut tokens: Vec<String> =
        headers.iter().flat_map(|header| others.map(|sign| forged(header, ROOT, sign))).collect();
    // Signed with the right key, but the header names another method.
    for alg in [r#""none""#, r#""None""#, r#""""#, r#""rs256""#, r#""HS256""#, r#""PS256""#, r#""RS512""#] {
        tokens.push(forged(&format!(r#"{{"alg":{alg}}}"#), ROOT, genuine));
    }
    for header in
        ["{}", r#"{"alg":null}"#, r#"{"alg":["RS256"]}"#, r#"{"alg":"RS256","alg":"none"}"#, "[]", ""]
    {
        tokens.push(forged(header, ROOT, genuine));
    }
    tokens
}

/// Tokens whose parts are missing, repeated or reordered.
fn malformed_tokens(genuine: Signer<'_>) -> Vec<String> {
    let token = forged(RS256, ROOT, genuine);
    let other = forged(RS256, r#"{"username":"alice","revision":4,"exp":99999999999}"#, genuine);
    let [header, claims, signature] = token.split('.').collect::<Vec<_>>()[..] else { panic!("three parts") };
    let others = other.rsplit_once('.').unwrap().1;
    vec![
        String::new(),
        "..".into(),
        header.into(),
        format!("{header}.{claims}"),
        format!("{header}.{claims}."),
        format!("{header}.{claims}.{others}"),
        format!("{header}.{claims}.{signature}=="),
        format!("{header}.{claims}.{signature}.{signature}"),
        format!("{header}..{claims}.{signature}"),
        format!("{claims}.{header}.{signature}"),
        format!("{header}.{claims}.{}", &signature[..signature.len() - 2]),
        format!("{header}.{claims}.AA{signature}"),
        format!(" {token}"),
        format!("{token}\n"),
        format!("Bearer {token}"),
        "\u{e9}.\u{e9}.\u{e9}".into(),
    ]
}

/// Claims that are invalid even with a valid signature.
const CLAIMS: [&[u8]; 26] = [
    br#"{"username":"root","revision":4}"#,
    br#"{"username":"root","revision":4,"exp":null}"#,
    br#"{"username":"root","revision":4,"exp":"99999999999"}"#,
    br#"{"username":"root","revision":4,"exp":1}"#,
    br#"{"username":"root","revision":4,"exp":0.5}"#,
    br#"{"username":"root","revision":4,"exp":-99999999999}"#,
    br#"{"username":"root","revision":4,"exp":-1e300}"#,
    br#"{"username":"root","revision":4,"exp":1e999}"#,
    br#"{"username":"root","revision":4,"exp":NaN}"#,
    br#"{"username":"root","revision":4,"exp":99999999999,"exp":99999999999}"#,
    br#"{"username":"root","revision":4,"exp":99999999999,"nbf":99999999998}"#,
    br#"{"username":"root","revision":4,"exp":99999999999,"nbf":"now"}"#,
    br#"{"username":"root","exp":99999999999}"#,
    br#"{"username":"root","revision":-1,"exp":99999999999}"#,
    br#"{"username":"root","revision":-0.5,"exp":99999999999}"#,
    br#"{"username":"root","revision":"4","exp":99999999999}"#,
    br#"{"username":"root","revision":true,"exp":99999999999}"#,
    br#"{"revision":4,"exp":99999999999}"#,
    br#"{"username":"","revision":4,"exp":99999999999}"#,
    br#"{"username":7,"revision":4,"exp":99999999999}"#,
    br#"{"username":["root"],"revision":4,"exp":99999999999}"#,
    b"{\"username\":\"\xff\",\"revision\":4,\"exp\":99999999999}",
    br#"{"username":"root","revision":4,"exp":99999999999}}"#,
    b"[]",
    b"null",
    b"",
];

#[test]
fn s21_rejects_hostile_tokens() {
    let (verifier, signer) =
        (open("RS256", Some("rsa.pub"), None).unwrap(), open("RS256", None, Some("rsa.pem")));
    let signer = signer.unwrap();
    let genuine = |message: &[u8]| signer.key.sign(message).unwrap();
    assert!(user(&verifier, &forged(RS256, ROOT, &genuine)).is_some());
    let deep = [b"{\"username\":".to_vec(), vec![b'['; 100_000]].concat();
    let claims = CLAIMS.into_iter().chain([&deep[..]]).map(|claims| forged(RS256, claims, &genuine));
    let hostile: Vec<String> =
        wrongly_signed(&genuine).into_iter().chain(malformed_tokens(&genuine)).chain(claims).collect();
    assert!(hostile.len() >= 60, "{}", hostile.len());
    for token in hostile {
        assert_eq!(user(&verifier, &token), None, "{token}");
    }
    // An HMAC verifier rejects RSA signatures.
    let shared = open("HS256", None, Some("hmac.key")).unwrap();
    assert_eq!(user(&shared, &forged(RS256, ROOT, &genuine)), None);
    assert_eq!(user(&shared, &forged(r#"{"alg":"HS256"}"#, ROOT, &genuine)), None);
}

/// As in etcd.
#[test]
fn accepts_any_json_number_in_claims() {
    let jwt = open("HS256", None, Some("hmac.key")).unwrap();
    let sign = |message: &[u8]| jwt.key.sign(message).unwrap();
    for (claims, revision) in [
        (r#"{"username":"alice","revision":4,"exp":99999999999}"#, 4),
        (r#"{"exp":99999999999.5,"revision":4.9,"username":"alice","more":[]}"#, 4),
        (r#"{"username":"alice","revision":1e300,"exp":1e300,"nbf":-1}"#, u64::MAX),
    ] {
        let token = forged(r#"{"alg":"HS256"}"#, claims, &sign);
        assert_eq!(user(&jwt, &token), Some(("alice".into(), Some(revision))), "{claims}");
    }
}

#[test]
fn key_errors_name_the_file() {
    let reported = |method, public, private| open(method, public, private).err().unwrap().to_string();
    assert_eq!(reported("HS256", Some("rsa.pub"), None), "auth: missing key data");
    assert_eq!(reported("RS256", None, None), "auth: missing key data");
    assert_eq!(reported("XX", None, Some("rsa.pem")), "auth: invalid auth options");
    assert_eq!(
        reported("ES256", Some("p384.pub"), Some("p256.pem")).split(": ").nth(1).unwrap(),
        format!("{KEYS}p384.pub holds no key for ES256")
    );
    for (method, private) in
        [("RS256", "p256.pem"), ("ES256", "rsa.pem"), ("ES384", "p256.pem"), ("EdDSA", "hmac.key")]
    {
        let text = reported(method, None, Some(private));
        assert!(
            text.starts_with(&format!("--auth-token: {KEYS}{private} holds no key for {method}: ")),
            "{text}"
        );
    }
    assert!(reported("RS256", None, Some("nowhere")).starts_with("--auth-token: cannot read "));
    let other = "p256.pem";
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("other.pem");
    let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    std::fs::write(&path, pair.public_key_pem()).unwrap();
    let options = JwtOptions { public_key: Some(path), ..options("ES256", None, Some(other)) };
    assert!(matches!(Jwt::open(&options), Err(KeyError::Mismatch)));
    // The public key may come from a certificate.
    let verifier = open("RS256", Some("rsa.crt"), None).unwrap();
    let signer = open("RS256", Some("rsa.crt"), Some("rsa.pem")).unwrap();
    assert!(user(&verifier, &signer.sign("alice", 1).unwrap()).is_some());
}

#[test]
fn reads_key_files_as_etcd_does() {
    let dir = tempfile::tempdir().unwrap();
    let text = |name: &str| std::fs::read_to_string(format!("{KEYS}{name}")).unwrap();
    let open_texts = |method, public: &str, private: &str| {
        let [public_key, private_key] = [("public", public), ("private", private)].map(|(name, text)| {
            std::fs::write(dir.path().join(name), text).unwrap();
            Some(dir.path().join(name))
        });
        Jwt::open(&JwtOptions { public_key, private_key, ..options(method, None, None) }).unwrap()
    };
    let relabeled =
        |name| text(name).replace(" RSA P", " P").replace(" EC P", " P").replace(" P", " OTHER P");
    for (method, public, private) in [
        ("RS256", text("rsa.pkcs1.pub"), text("rsa.pem")),
        ("PS384", relabeled("rsa.pkcs1.pub"), relabeled("rsa.pem")),
        ("ES256", relabeled("p256.pub"), relabeled("p256.pem").replace('\n', " \r\n")),
        ("EdDSA", relabeled("ed25519.pub"), format!("\u{feff}{}", text("ed25519.pem"))),
    ] {
        let token = open_texts(method, &public, &private).sign("alice", 1).unwrap();
        // An empty file counts as none.
        let verifier = open_texts(method, &public, "");
        assert_eq!(user(&verifier, &token), Some(("alice".into(), Some(1))), "{method}");
    }
}

#[test]
fn a_key_with_more_than_8192_bits_is_rejected_with_the_limit() {
    let error = open("RS256", None, Some("rsa-8448.pem")).err().unwrap().to_string();
    assert!(error.ends_with("the RSA key has 8448 bits; use one of 2048 to 8192 bits"), "{error}");
}
