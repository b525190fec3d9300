import ChartPrograms
import HTTPServing
import LinuxSystem
import MirrorPort
import Settings

/// The port of the Hub service or of the mirror service. Both receive credentials without TLS.
struct ServicePort {
    /// The setting with its address.
    let setting: String
    let number: Int
    /// Each `IP:PORT` at which the agent may listen.
    let addresses: [String]

    /// The ports of the services that are on. As in the agent, the chart's variables override the settings.
    static func all(_ settings: AgentSettings) -> [ServicePort] {
        let pod = PodEnvironment()
        return [
            ServicePort("hub.listen", settings.hub.listen, inPod: pod.hubPort),
            ServicePort("mirror.serviceListen", settings.mirror.serviceListen, inPod: pod.mirrorServicePort),
        ].compactMap { $0 }
    }

    /// Binds these ports whenever the agent's container asks. Does nothing outside the chart's pod.
    static func bindForAgent(_ settings: AgentSettings) throws(SystemError) {
        guard let path = PodEnvironment().portsSocket else { return }
        try PortBinder.serve(Set(all(settings).map(\.number)), at: path)
    }

    private init?(_ setting: String, _ address: AgentSettings.ListenAddress?, inPod port: Int?) {
        guard let number = port ?? address?.port, number != 0 else { return nil }
        self.setting = setting
        self.number = number
        if port == nil, let address, TCPAddress("\(address)") != nil {
            addresses = ["\(address)"]
        } else {
            // The pod's address family, and the address of a host name, are known only to the agent.
            addresses = ["0.0.0.0:\(number)", "[::]:\(number)"]
        }
    }
}
