// When this file is loaded before an agent (node --import), the agent corrupts some of the messages
// of every kind that it sends to other nodes.

import { registerHooks } from 'node:module'

const liar = new URL('liar-codec.program.ts', import.meta.url).href

registerHooks({
  resolve: (specifier, context, next) => {
    const isMessage = /\/net\/wire\/(messages|mux|log-messages)\.ts$/.test(context.parentURL ?? '')
    return next(isMessage && specifier === './codec.ts' ? liar : specifier, context)
  },
})
