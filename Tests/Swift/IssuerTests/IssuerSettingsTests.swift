import ControlAPI
import Issuer
import PKI
import Testing

@testable import Settings

@Suite struct IssuerSettingsTests {
    @Test func anIssuersAddressRequiresEveryFileAndATrustDomain() throws {
        var settings = AgentSettings()
        #expect(try Enrollment.Source(settings) == nil)
        settings.issuer.address = AgentSettings.ListenAddress(host: "127.0.0.1", port: 1)
        let required: [WritableKeyPath<AgentSettings, String>] = [
            \.issuer.tokenFile, \.cluster.caFile, \.cluster.certFile, \.cluster.keyFile, \.cluster.trustDomain,
        ]
        for key in required { settings[keyPath: key] = "example" }
        #expect(try Enrollment.Source(settings) != nil)
        for key in required {
            var incomplete = settings
            incomplete[keyPath: key] = ""
            #expect(throws: AgentError.self) { try Enrollment.Source(incomplete) }
        }
    }
}
