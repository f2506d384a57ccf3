// Base64 (RFC 4648), which JSON uses for bytes. Decoding follows Go's rules, which are stricter than JavaScript's: the
// padding is required, and line breaks are the only white space allowed.
//
// The web page must not import this file, because older browsers lack `toBase64` and `fromBase64`.

const base64Pattern = /^[A-Za-z0-9+/]*={0,2}$/

/** Encodes bytes with the standard alphabet and padding (RFC 4648, section 4). */
export function encodeBase64(data: Uint8Array): string {
  return data.toBase64()
}

/** Decodes the standard alphabet with padding. Returns undefined for any other text. */
export function decodeBase64(text: string): Uint8Array | undefined {
  const digits = text.replace(/[\r\n]/g, '')
  if (digits.length % 4 !== 0 || !base64Pattern.test(digits)) return undefined
  return Uint8Array.fromBase64(digits)
}

/** Encodes bytes with the URL-safe alphabet and without padding (section 5), as JOSE and ACME require. */
export function encodeBase64Url(data: Uint8Array): string {
  return data.toBase64({ alphabet: 'base64url', omitPadding: true })
}
