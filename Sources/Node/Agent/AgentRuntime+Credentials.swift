import Images
import RegistryClient

extension AgentRuntime {
    /// Deletes the credentials of pulls whose repositories have no incomplete image on this node. Most calls return at
    /// once: chunkgate is asked only while credentials are stored, and at most every ten seconds.
    func forgetUnneededCredentials() async {
        guard let store = registry.pullCredentials, await store.isCheckDue(),
            let needed = await images.incompleteRepositories()
        else { return }
        await store.keep(only: needed)
    }
}
