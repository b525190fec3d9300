import Glibc
import HTTPTransfer

/// `service-names`: looks up NAMES in the cluster's DNS, and writes their addresses to files for the agent.
///
/// The agent has the node's resolver, since it may have to serve the images of the cluster's DNS.
struct ServiceNames: Sendable {
    let pod: PodEnvironment
    var lookUp: NameResolver.LookUp = NameResolver.system
    let say: @Sendable (String) -> Void

    /// Runs until the task is cancelled.
    func follow() async throws {
        var reported: [String] = []
        while true {
            // It blocks, but the process has no other task.
            let problems: [String] = update()
            for problem in problems where !reported.contains(problem) { say(problem) }
            reported = problems
            try await Task.sleep(for: .seconds(problems.isEmpty ? 30 : 5))
        }
    }

    /// Returns what went wrong. Addresses stay while the DNS does not answer. Blocks.
    func update() -> [String] {
        pod.words("NAMES").compactMap { name in
            let path: String = "\(NameResolver.serviceDirectory)/\(name)"
            do {
                try pod.write(try lookUp(name).get().joined(separator: "\n"), to: path)
                return nil
            } catch let error as NameError {
                if error.isFinal { unlink(pod.root + path) }
                return "cannot resolve \(name): \(error.message)"
            } catch {
                return "cannot write the addresses of \(name): \(error)"
            }
        }
    }
}
