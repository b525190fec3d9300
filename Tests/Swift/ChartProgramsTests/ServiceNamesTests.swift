import HTTPTransfer
import TestSupport
import Testing

@testable import ChartPrograms

struct ServiceNamesTests {
    @Test func addressesOutlastAnOutageOfTheDNSButNotTheirService() throws {
        let root = try TemporaryDirectory()
        let directory = root.path + NameResolver.serviceDirectory
        _ = try Command.run("mkdir", "-p", directory)
        let pod = PodEnvironment(variables: ["NAMES": "minio.minio.svc"], root: root.path)
        func agentFinds(after answer: Result<[String], NameError>) -> [String]? {
            _ = ServiceNames(pod: pod, lookUp: { _ in answer }, say: { _ in }).update()
            return NameResolver.addresses(ofService: "minio.minio.svc", in: directory)
        }
        #expect(agentFinds(after: .success(["10.96.0.7", "fd00::7"])) == ["10.96.0.7", "fd00::7"])
        #expect(agentFinds(after: .failure(NameError("silent", isFinal: false))) == ["10.96.0.7", "fd00::7"])
        #expect(agentFinds(after: .success(["10.96.0.8"])) == ["10.96.0.8"])
        #expect(agentFinds(after: .failure(NameError("unknown", isFinal: true))) == nil)
    }
}
