// Types of `createMac`, which the pinned Node has and @types/node does not know yet.

declare module 'node:crypto' {
  interface Mac {
    update(bytes: Uint8Array): this
    final(): Buffer
  }
  function createMac(algorithm: 'poly1305', key: Uint8Array): Mac
}
