// Declares `createMac`, which exists in the pinned Node but is missing from @types/node.

declare module 'node:crypto' {
  interface Mac {
    update(bytes: Uint8Array): this
    final(): Buffer
  }
  function createMac(algorithm: 'poly1305', key: Uint8Array): Mac
}
