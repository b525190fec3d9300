import Buckets
import FoundationEssentials
import OCISpec
import RegistryClient
import TestSupport
import Testing

struct AWSEnvironmentTests {
    private func profile(config: String, credentials: String = "", _ variables: [String: String] = [:]) throws
        -> [String: String]
    {
        let scratch = try ScratchDirectory("aws")
        defer { withExtendedLifetime(scratch) {} }
        let paths = [
            "AWS_CONFIG_FILE": scratch.path + "/config", "AWS_SHARED_CREDENTIALS_FILE": scratch.path + "/credentials",
        ]
        try Data(config.utf8).write(to: URL(filePath: scratch.path + "/config"))
        try Data(credentials.utf8).write(to: URL(filePath: scratch.path + "/credentials"))
        return try AWSEnvironment(variables.merging(paths) { $1 }).profile().variables
    }

    @Test func variablesComeBeforeTheCredentialsFileAndThatBeforeTheConfigFile() throws {
        let config =
            "[profile my team]\n; note\nregion=r\naws_access_key_id=old\nservices = s\n[services s]\ns3 =\n  endpoint_url = http://s.test\n"
        let credentials =
            "\u{FEFF}[my team] # note\r\nAWS_Access_Key_ID = id\r\naws_secret_access_key = a#b=\r\naws_session_token = t\r\n"
        let place = ["AWS_REGION": "r", "AWS_ENDPOINT_URL_S3": "http://s.test"]
        let stored = ["AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "a#b=", "AWS_SESSION_TOKEN": "t"]
        #expect(
            try profile(config: config, credentials: credentials, ["AWS_PROFILE": "my team"])
                == place.merging(stored) { $1 })
        let own = ["AWS_ACCESS_KEY_ID": "own", "AWS_SECRET_ACCESS_KEY": "key"]
        #expect(
            try profile(config: config, credentials: credentials, own.merging(["AWS_PROFILE": "my team"]) { $1 })
                == place.merging(own) { $1 })
        #expect(try profile(config: config, credentials: credentials).isEmpty)
        #expect(try profile(config: "[profile empty] ; note", ["AWS_PROFILE": "empty"]).isEmpty)
        #expect(throws: RegistryError.self) { try profile(config: config, ["AWS_PROFILE": "other"]) }
    }

    @Test func aFileInUTF16IsNamed() {
        let error = #expect(throws: RegistryError.self) { try profile(config: "[\0d\0") }
        #expect(error?.message.contains("/config: it has NUL bytes") == true)
    }

    @Test func aProcessThatFailsIsNotQuoted() throws {
        let json = #"{"Version": 1, "AccessKeyId": "id", "SecretAccessKey": "secret"}"#
        #expect(
            try profile(config: "[default]\ncredential_process = echo '\(json)'")["AWS_SECRET_ACCESS_KEY"] == "secret")
        let error = #expect(throws: RegistryError.self) {
            try profile(config: "[default]\ncredential_process = echo secret")
        }
        #expect(error?.message.contains("secret") == false)
    }
}
