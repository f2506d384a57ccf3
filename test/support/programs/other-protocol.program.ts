// Simulates an older or newer agent. When it is loaded before agent/main.ts (node --import), the
// agent supports the range of protocol versions in AGENT_PROTOCOL, such as 1-2. Everything else is
// unchanged.

import { registerHooks } from 'node:module'

const [min = '', max = ''] = (process.env['AGENT_PROTOCOL'] ?? '').split('-')
const present = /protocolVersions = \{ min: \d+, max: \d+ \}/

registerHooks({
  load: (url, context, nextLoad) => {
    const loaded = nextLoad(url, context)
    if (min === '' || !url.endsWith('/net/wire/messages.ts')) return loaded
    const text = Buffer.from(loaded.source as Uint8Array).toString()
    if (!present.test(text))
      throw new Error('net/wire/messages.ts no longer defines protocolVersions')
    const source = text.replace(present, `protocolVersions = { min: ${min}, max: ${max} }`)
    return { ...loaded, source }
  },
})
