// An agent of another time: loaded before agent/main.ts (node --import), it lets that speak the
// protocol versions that AGENT_PROTOCOL names, as in 1-2, and is the same agent otherwise.

import { registerHooks } from 'node:module'

const [min = '', max = ''] = (process.env['AGENT_PROTOCOL'] ?? '').split('-')
const present = /protocolVersions = \{ min: \d+, max: \d+ \}/

registerHooks({
  load: (url, context, nextLoad) => {
    const loaded = nextLoad(url, context)
    if (!url.endsWith('/net/wire/messages.ts')) return loaded
    const text = Buffer.from(loaded.source as Uint8Array).toString()
    if (!present.test(text)) throw new Error('the versions stand elsewhere by now')
    const source = text.replace(present, `protocolVersions = { min: ${min}, max: ${max} }`)
    return { ...loaded, source }
  },
})
