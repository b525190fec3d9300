import TestSupport
import Testing

@testable import RegistryClient

/// Credential files as editors and shell pipelines write them.
@Suite struct SavedCredentialTests {
    private let files: TemporaryDirectory

    init() throws { files = try TemporaryDirectory() }

    private func login() throws -> Login? {
        try CredentialStore(configuration: RegistryConfiguration(registriesDirectory: files.path)).login(
            for: "r.example")
    }

    @Test(arguments: ["dTpwdw==", #"dTpw\ndw==\n"#, #"dTpw\r\ndw=="#, "dTpw dw==", "dTpwdw", "dTpwdwo="])
    func base64MayBeWrappedOrUnpadded(auth: String) throws {
        try files.write("r.example/auth.json", "\u{FEFF}" + #"{"auths": {"r.example": {"auth": "\#(auth)"}}}"#)
        #expect(try login()?.credential == .password(username: "u", password: "pw"))
    }

    @Test(arguments: ["auth.json", "username", "password"]) func aFileInUTF16IsNamed(name: String) throws {
        for plain in ["username", "password"] { try files.write("r.example/" + plain, "u") }
        let path: String = try files.write("r.example/" + name, "{\0}\0")
        let message: String? = #expect(throws: RegistryError.self) { try login() }?.message
        #expect(message == "\(path): it has NUL bytes, as UTF-16 does; save it as UTF-8")
    }

    @Test func anOptionalHubTokenInUTF16IsNamed() throws {
        let path: String = try files.write("token", "h\0f\0")
        let source = HubTokenSource(.file(path, isRequired: false))
        #expect(try source.read() == nil)
        #expect(source.problem?.hasPrefix("\(path): it has NUL bytes") == true)
    }

    @Test func nullMeansNotSet() throws {
        let path: String = try files.write(
            "r.example/auth.json",
            #"""
            {"auths": {"unused.example": null, "https://r.example": {"auth": "dTpw", "identitytoken": null}, "r.example": null},
             "credHelpers": {"r.example": null, "other.example": ""}, "credsStore": null}
            """#)
        #expect(try login()?.credential == .password(username: "u", password: "p"))
        #expect(try DockerConfig.read(path)?.registries == ["r.example"])
    }

    @Test(arguments: [
        ("\n", "it is empty; write {} or remove it"), ("{\"auths\": {} \"a\": 1}", "check its commas and brackets"),
        ("{\n\"auths\": {\n\"r.example\": {\"password\": secret}}}", "invalid JSON in line 3"),
        ("{\r\n\"auth\": \"dTpw\r\ndw==\"}", "invalid JSON in line 2"), ("{\"auths\": 5}", "auths has the wrong type"),
        ("{\n\u{A0}\"auths\": {}}", "line 2, which has a no-break space or another invisible character"),
        ("null", "an object, but the top level has the wrong type"), ("[]", "the top level has the wrong type"),
        (#"{"auths": {"a": "dTpw"}}"#, "expected an object, but auths.a has the wrong type"),
        (#"{"auths": {"a": {"password": 1234}}}"#, "expected a string, but auths.a.password has the wrong type"),
    ])
    func aBrokenFileIsRefusedWithTheCause(text: String, cause: String) throws {
        try files.write("r.example/auth.json", text)
        let message: String? = #expect(throws: RegistryError.self) { try login() }?.message
        #expect(message?.hasSuffix(cause) == true, "\(message ?? "")")
    }

    @Test(arguments: [
        ("\u{FEFF}pw\r\n \r\n", "pw", "/password"), ("pw \n", "pw ", "is part of the password)"),
        ("\n", "", "is empty)"),
    ])
    func aPasswordIsSentAsMeantOrItsOddityIsNamed(text: String, password: String, place: String) throws {
        try files.write("r.example/username", "\u{FEFF}u \r\n")
        try files.write("r.example/password", text)
        #expect(try login()?.credential == .password(username: "u", password: password))
        #expect(try login()?.place.hasSuffix(place) == true)
    }
}
