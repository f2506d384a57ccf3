// The finding of a node that serves its metrics on a public address. Managers store only its text, so
// this file holds both the formatter and the decoder.

import type { Finding } from './node.ts'

const beginning = 'the metrics are served without authentication on the public address '

export function publicMetricsFinding(address: string): Finding {
  return {
    level: 'limit',
    text: `${beginning}${address}`,
    remedy: 'give --metrics-addr a private address, unless a firewall protects the port',
  }
}

export function isPublicMetrics({ text }: Finding): boolean {
  return text.startsWith(beginning)
}
