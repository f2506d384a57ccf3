// Loaded before an agent (node --import), it makes that a member of its cluster which lies: in all that it
// says to other nodes, of every kind that an agent has, some of it is wrong.

import { registerHooks } from 'node:module'

const liar = new URL('liar-codec.program.ts', import.meta.url).href

registerHooks({
  resolve: (specifier, context, next) => {
    const isMessage = /\/net\/wire\/(messages|mux|log-messages)\.ts$/.test(context.parentURL ?? '')
    return next(isMessage && specifier === './codec.ts' ? liar : specifier, context)
  },
})
