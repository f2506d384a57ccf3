// The finding with which a node reports the published ports that its firewall does not allow.
// Managers and clients recognize the beginning of the text, so it must not change.

import type { Finding } from './node.ts'

const start = "this host's firewall has no rule that allows the published "

/** `ports` is a list such as "80 and 443". */
export function blockedPortsFinding(ports: string, command: string): Finding {
  const noun = /^\d+$/.test(ports) ? 'port' : 'ports'
  return { level: 'limit', text: `${start}${noun} ${ports}`, remedy: command }
}

/** Returns a text such as "ports 80 and 443", or undefined for the text of any other finding. */
export function blockedPortsOf(text: string): string | undefined {
  return text.startsWith(start) ? text.slice(start.length) : undefined
}
