import Testing

@testable import RegistryClient

@Suite struct ConcurrentRefusalTests {
    @Test func requestsThatAreRefusedTogetherDoNotMakeTheRefusalFinal() {
        let logins: Logins = Logins(CredentialStore(configuration: RegistryConfiguration(hosts: [:], loginFiles: [])))
        let login: Login = Login(credential: .password(username: "u", password: "p"), place: "a file")
        let key: Logins.Key = Logins.Key(registry: "registry.example", repository: "")
        logins.accept(login, key)
        let errors: [RegistryError] = (0..<16).map { _ in logins.refuse(login, key) }
        #expect(errors.map(\.mayPass) == [Bool](repeating: true, count: 16))
    }
}
