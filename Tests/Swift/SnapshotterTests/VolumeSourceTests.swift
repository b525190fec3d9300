import Containerd
import OCISpec
import Snapshotter
import Testing

@Suite("Attributes and Secrets of volumes") struct VolumeSourceTests {
    private let model = ["reference": "hf://org/model"]
    private let artifact = ["reference": "r.example/team/model:1"]

    private func refusal(_ attributes: [String: String], _ secret: [String: String] = [:]) throws -> String {
        let error = try #require(throws: RPCError.self) { try VolumeSource(attributes: attributes, secret: secret) }
        #expect(error.code == .invalidArgument)
        return error.message
    }

    @Test("patterns are separated by commas or newlines, and cannot add parameters")
    func selection() throws {
        let source = try VolumeSource(
            attributes: [
                "reference": "hf://org/model@v1\n", "include": "*.json, a b.bin\r\nz/*\n",
                "exclude": "x&layout=other", "layout": "hub-cache", "csi.storage.k8s.io/pod.name": "app",
            ], secret: [:])
        let sent = try Reference(source.reference.description)
        #expect(sent.name == "hf://org/model" && sent.tag == "v1" && source.credentials == nil)
        #expect(sent.selection.include == ["*.json", "a b.bin", "z/*"])
        #expect(sent.selection.exclude == ["x&layout=other"] && sent.selection.layout == .hubCache)
    }

    @Test("a bucket gets only S3 keys, and the pod's token only for a role")
    func buckets() throws {
        let bucket = [
            "reference": "s3://bucket/model", "region": "eu-west-1",
            "csi.storage.k8s.io/serviceAccount.tokens":
                #"{"sts.amazonaws.com":{"token":"jwt","expirationTimestamp":"t"}}"#,
        ]
        let keys = ["AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"]
        let sent = try VolumeSource(
            attributes: bucket, secret: keys.merging(["AWS_REGION": "x", "token": "hub"]) { $1 })
        #expect(
            sent.credentials?.s3 == keys.merging(["AWS_REGION": "eu-west-1"]) { $1 } && sent.credentials?.token == nil)
        var role = bucket.merging(["roleArn": "arn"]) { $1 }
        #expect(try VolumeSource(attributes: role, secret: [:]).credentials?.s3?["AWS_WEB_IDENTITY_TOKEN"] == "jwt")
        #expect(try refusal(role, keys).contains("cannot be combined with an access key"))
        role["csi.storage.k8s.io/serviceAccount.tokens"] = nil
        let error = #expect(throws: RPCError.self) { try VolumeSource(attributes: role, secret: [:]) }
        #expect(error?.message.contains("s3.serviceAccountTokens") == true)
        #expect(try refusal(bucket, ["token": "hub"]).contains("AWS_ACCESS_KEY_ID"))
        #expect(
            try refusal(model.merging(["endpoint": "https://hub.test"]) { $1 }).contains("needs an s3:// reference"))
    }

    @Test("a pod cannot name a host path, a cached image or a Hub endpoint")
    func references() throws {
        for text in [
            "", "/etc", "../..", "oci:/var/lib/layout:1", "file:///etc", "hf://org/../model", "0123456789ab",
            "sha256:" + String(repeating: "a", count: 64), "hf://org/model?endpoint=http://other.example",
        ] {
            #expect(try refusal(["reference": text]).hasPrefix("volumeAttributes: "), "\(text)")
        }
    }

    @Test("an error names the wrong attribute")
    func attributes() throws {
        #expect(try refusal([:]).contains("reference is required"))
        for (key, value) in ["endpoint": "a", "layout": "b", "include": String(repeating: "c", count: 4097)] {
            #expect(try refusal(model.merging([key: value]) { $1 }).contains(key))
        }
        #expect(try refusal([String(repeating: "k", count: 100_000): ""]).count < 300)
    }

    @Test("a volume can say when its data is downloaded")
    func download() throws {
        for mode in ["background", "on-demand", "complete"] {
            #expect(
                try VolumeSource(attributes: model.merging(["download": mode]) { $1 }, secret: [:]).download == mode)
        }
        #expect(try VolumeSource(attributes: model, secret: [:]).download == nil)
        #expect(try refusal(model.merging(["download": "lazy"]) { $1 }).contains("expected background, on-demand"))
    }

    @Test("each origin gets only its own kind of credentials")
    func secrets() throws {
        let both = ["HF_TOKEN": "hf_a", ".dockerconfigjson": "{}", "HF_ENDPOINT": "http://other.example"]
        let hub = try VolumeSource(attributes: model, secret: both).credentials
        #expect(hub?.token == "hf_a" && hub?.dockerConfig == nil)
        let registry = try VolumeSource(attributes: artifact, secret: both).credentials
        #expect(registry?.token == nil && registry?.dockerConfig == "{}")
        let basic = try VolumeSource(attributes: artifact, secret: ["username": "u", "password": "p"]).credentials
        #expect(basic?.username == "u" && basic?.password == "p")
    }

    @Test("an unusable Secret is refused, and not quoted")
    func unusableSecrets() throws {
        let long = String(repeating: "hidden", count: VolumeSource.maxSecretBytes / 6 + 1)
        for (attributes, secret) in [
            (model, ["tokn": "hidden"]), (model, ["token": ""]), (model, ["token": long]),
            (artifact, ["token": "hidden"]), (artifact, ["password": "hidden"]),
        ] {
            let message = try refusal(attributes, secret)
            #expect(message.hasPrefix("nodePublishSecretRef: ") && !message.contains("hidden"))
        }
    }
}
