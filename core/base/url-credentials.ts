// Hides the parts of a URL that may hold a password or a token.

/** Removes the user name, the password and the query from a URL, which need not be valid. */
export function withoutCredentials(url: string): string {
  return url.replace(/^([^:]*:\/\/)?.*@/s, '$1...@').replace(/\?.+/s, '?...')
}
