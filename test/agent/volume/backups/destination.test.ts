// Tests what a restore says about its volume before it begins.

import { linkSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { inspectDestination } from '../../../../agent/volume/backups/destination.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test('a restore warns of a long stop if the root has very many entries', async (t) => {
  const root = scratchDirectory(t)
  const access = {
    inspect: async () => 'filled',
    lossOf: () => undefined,
    open: (_, work) => work([root]),
  }
  const request = { backups: [{ name: 'db' }], tasks: [{ slot: 1 }] }
  const messages: unknown[] = []
  const send = async (message: unknown) => void messages.push(message)
  const inspect = () =>
    inspectDestination({ access }, request, { send, signal: new AbortController().signal })
  for (let at = 0; at < 100_000; at++) {
    if (at % 1000 === 0) writeFileSync(`${root}/${at}`, '')
    else linkSync(`${root}/${at - 1}`, `${root}/${at}`)
  }
  await inspect()
  t.same(messages, [])
  writeFileSync(`${root}/last`, '')
  await inspect()
  t.match(messages, [{ Warning: /stopped for minutes.*--path/ }])
})
