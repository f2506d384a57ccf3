// Adds the methods that core/base/base64.ts calls to a Node.js before version 25. That file checks its
// input, and omits the padding exactly when it asks for the URL-safe alphabet.

export function addBase64Methods(): void {
  Uint8Array.fromBase64 ??= (text) => new Uint8Array(Buffer.from(text, 'base64'))
  if ('toBase64' in Uint8Array.prototype) return
  Object.defineProperty(Uint8Array.prototype, 'toBase64', {
    value(this: Uint8Array, options?: { readonly alphabet?: 'base64url' }): string {
      return Buffer.from(this).toString(options?.alphabet ?? 'base64')
    },
  })
}
