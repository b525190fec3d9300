import Testing

@testable import HTTPTransfer

@Suite struct SystemAuthoritiesTests {
    @Test func otherDistributionsThanDebianHaveThemElsewhere() {
        #expect(SystemAuthorities.find { $0.hasPrefix("/etc/ssl/certs/") || $0.hasPrefix("/etc/pki/") } == nil)
        #expect(SystemAuthorities.find { $0.hasPrefix("/etc/pki/tls/") } == "/etc/pki/tls/certs/ca-bundle.crt")
        #expect(SystemAuthorities.find { $0 == "/etc/ssl/ca-bundle.pem" } == "/etc/ssl/ca-bundle.pem")
        #expect(SystemAuthorities.find { _ in false } == nil)
    }
}
