import Images
import Mirror
import RegistryClient

extension AgentRuntime {
    /// Deletes the credentials of pulls whose repositories have no incomplete image on this node. Most calls return at
    /// once: chunkgate is asked only while credentials are stored, and at most every ten seconds.
    /// First it passes on the repositories of those pulls, as further sources of their layers.
    func forgetUnneededCredentials() async {
        for source in service.manifests.takeSources() {
            await images.recorder.addSource(source.repository, of: source.layers)
        }
        guard let store = registry.pullCredentials, await store.isCheckDue(),
            let needed = await images.sync.incompleteRepositories()
        else { return }
        await store.keep(only: needed)
    }
}
