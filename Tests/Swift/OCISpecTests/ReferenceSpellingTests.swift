import OCISpec
import Testing

@Suite struct ReferenceSpellingTests {
    @Test(arguments: [
        ("docker://r.example:5000/a:1", "r.example:5000/a:1"), ("docker://nginx:1", "docker.io/library/nginx:1"),
        ("docker://team/app", "docker.io/team/app"), ("Docker.io/nginx", "docker.io/library/nginx"),
        ("index.docker.io/nginx:1", "index.docker.io/library/nginx:1"), ("r.example/nginx", "r.example/nginx"),
        ("oci://r.example/a:1", "r.example/a:1"),
    ])
    func referencesOfDockerAndSkopeo(typed: String, meant: String) throws {
        #expect(try Reference(typed).description == meant)
    }

    @Test(arguments: [
        ("https://r.example/a:1", "write 'r.example/a:1'"), ("gs://bucket/model", "https://storage.googleapis.com"),
        ("ollama://llama3", "registry.ollama.ai/library/MODEL:TAG"),
        ("nginx:1", "(for Docker Hub: docker.io/library/nginx:1)"),
        ("team/app", "(for Docker Hub: docker.io/team/app) (for a model on Hugging Face: hf://team/app)"),
        ("https://u:secret@r.example/a", "write HOST[:PORT]/REPOSITORY[:TAG]"),
    ])
    func aRefusalSaysWhatToWrite(typed: String, ending: String) {
        #expect(#expect(throws: OCISpecError.self) { try Reference(typed) }?.message.hasSuffix(ending) == true)
    }
}
