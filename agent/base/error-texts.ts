// Formats and recognizes the parts of error messages on which clients must act. An error of the API has only a
// status and a text, and released agents send these texts too, so the words must not change.

const proxyWords = ' through the proxy '

/** Returns the words that follow the destination of a connection, or nothing if there is no proxy. */
export function formatViaProxy(proxy: { readonly host: string } | undefined): string {
  return proxy === undefined ? '' : `${proxyWords}${proxy.host}`
}

export function isViaProxy(message: string): boolean {
  return message.includes(proxyWords)
}

/** `request` is a method and a path. */
export function formatRoleRefusal(request: string, has: string, needs: string): string {
  return `the role ${has} may not use ${request}: use a key with the role ${needs}`
}

export function isAdminRefusal(message: string): boolean {
  return /may not use .* role admin$/.test(message)
}
