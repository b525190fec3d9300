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

    private func keys(_ id: String, _ sign: String = "=") -> String {
        "aws_access_key_id \(sign) \(id)\naws_secret_access_key \(sign) secret\n"
    }

    @Test func sourcesOfKeysHaveBotocoresOrderAndAreNotMixed() throws {
        func identity(_ config: String, _ credentials: String = "") throws -> [String?] {
            let found = try profile(config: "[default]\n" + config, credentials: credentials)
            return [found["AWS_ACCESS_KEY_ID"], found["AWS_SESSION_TOKEN"]]
        }
        let process = "credential_process = echo\n  '" + #"{"AccessKeyId": "process", "SecretAccessKey": "s"}"# + "'\n"
        #expect(try identity(keys("config") + "aws_session_token = old", "[default]\n" + keys("a")) == ["a", nil])
        #expect(try identity(process + keys("config")) == ["process", nil])
        #expect(try identity(process, "[default]\n" + keys("a")) == ["a", nil])
        #expect(try identity("", "[default]\n" + keys("a") + "aws_security_token = t") == ["a", "t"])
        #expect(try identity("", "[default]\n" + keys("a", ":")) == ["a", nil])
        #expect(try identity("", "[DEFAULT]\n" + keys("shared") + "[default]\n") == ["shared", nil])
    }

    @Test func settingsThatChooseTheHost() throws {
        let config =
            "[default]\nuse_fips_endpoint = true\nendpoint_url = http://s.test\ns3 =\n use_dualstack_endpoint = true"
        #expect(
            try profile(config: config, ["AWS_IGNORE_CONFIGURED_ENDPOINT_URLS": "true"]) == [
                "AWS_USE_FIPS_ENDPOINT": "true", "AWS_USE_DUALSTACK_ENDPOINT": "true",
            ])
    }

    @Test(arguments: [
        ("s3 =\n  use_accelerate_endpoint = true", "use_accelerate_endpoint"),
        ("s3 =\n  signature_version = s3", "signature_version"), ("services = absent", "services"),
        ("\nwords", "line 3"), ("aws_access_key_id = a", "aws_secret_access_key"), ("sso_session = s", "sso_session"),
        ("role_arn = r\nsource_profile = p", "role_arn"), ("", "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
    ])
    func whatCannotBeUsedIsNamed(settings: String, name: String) {
        let variables = ["PATH": "/nonexistent", "AWS_CONTAINER_CREDENTIALS_FULL_URI": "http://task.test"]
        let error = #expect(throws: RegistryError.self) { try profile(config: "[default]\n" + settings, variables) }
        #expect(error?.message.contains(name) == true)
    }

    @Test func theAWSCLIIsAskedForOtherSources() throws {
        let programs = try ScratchDirectory("cli")
        let script = "#!/bin/sh\necho '{\"AccessKeyId\": \"'$2'\", \"SecretAccessKey\": \"s\"}'\n"
        try Data(script.utf8).write(to: URL(filePath: programs.appending("text")))
        _ = try Command.run("install", programs.appending("text"), programs.appending("aws"))
        let variables = ["PATH": programs.path, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI": "/task"]
        #expect(try profile(config: "", variables)["AWS_ACCESS_KEY_ID"] == "export-credentials")
        withExtendedLifetime(programs) {}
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
