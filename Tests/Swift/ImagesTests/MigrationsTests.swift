import Catalogue
import ChunkCore
import Integrity
import Testing

@testable import Images

@Suite struct MigrationsTests {
    @Test func onlyAReferenceByTagProvesItsRepository() {
        let digest = SHA256.hash([1])
        let last = CatalogueOrigin("nowhere.test:5000/x", provenAt: 0)
        let image = CatalogueImage(
            manifest: digest, origins: [last],
            references: ["prod.test:5000/app:1", "a.test:5000/x@\(digest)", "b.test/x:1@\(digest)"], lastUsed: 70,
            isPinned: false, bootstrapSize: 4096, blobs: [])
        #expect(
            Migrations.origins(of: image) == [
                last, CatalogueOrigin("prod.test:5000/app", provenAt: 70),
                CatalogueOrigin("a.test:5000/x", provenAt: 0), CatalogueOrigin("b.test/x", provenAt: 0),
            ])
    }
}
