// Tests that a round never carries files under an identity that they no longer have.

import { mkdirSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { systemClock as clock } from '../../../../agent/base/clock.ts'
import { asDuplex } from '../../../../agent/peers/stream-duplex.ts'
import { RoundSender } from '../../../../agent/volume/copies/round-sender.ts'
import { receiveRound } from '../../../../agent/volume/sync/rounds.ts'
import { createSemaphore } from '../../../../net/base/semaphore.ts'
import { twoNodes } from '../../../support/mux-pair.ts'
import { scratchDirectory } from '../../../support/scratch.ts'

t.test('a round starts again if its pause has waited for a restore', async (t) => {
  const root = scratchDirectory(t)
  for (const name of ['primary', 'copy']) mkdirSync(`${root}/${name}`)
  writeFileSync(`${root}/primary/rows`, 'restored')
  const ending = new AbortController()
  const { signal } = ending
  const rounds: Promise<unknown[]>[] = []
  const mux = await twoNodes(t, (incoming) => {
    const { purpose, identities } = incoming.header
    if (purpose === 'state') return void incoming.write(Uint8Array.of(1))
    const stream = asDuplex(incoming, new Uint8Array(0))
    const overwrites = [{ type: 'overwrite-copy', copy: {}, primary: {}, keptBytes: [] }]
    const place = { directories: [`${root}/copy`], stateDirectory: `${root}/received` }
    const receive = () => receiveRound({ ...place, overwrites, stream, signal })
    const round = Promise.resolve(rounds.at(-1))
      .then(receive)
      .catch(() => ({ isComplete: false }))
      .finally(() => stream.end())
    rounds.push(round.then(({ isComplete }) => [identities[0].epoch, isComplete]))
  })
  let identity = { id: 'data', epoch: 1, nodeId: 'n1' }
  const access = {
    open: (names, work) => work(names),
    identify: async () => identity,
    identityOf: () => identity,
    damagedTargetsOf: () => [],
    paused: (_, work) => {
      identity = { ...identity, epoch: 2 }
      return work(signal)
    },
  }
  const report = Promise.withResolvers()
  const context = {
    access,
    clock,
    ownId: 'n1',
    log: () => undefined,
    queues: { copies: createSemaphore(1) },
    reports: { report: report.resolve },
    streams: { open: async (_, { kind, header }) => mux.openStream(kind, header) },
  }
  const order = {
    id: 'g',
    epoch: 1,
    names: [`${root}/primary`],
    copyIds: ['n2'],
    intervalMs: 60_000,
  }
  const run = { order, directory: `${root}/sent`, progress: new Map(), signal }
  const running = new RoundSender(context, run).run()
  t.match(await report.promise, { type: 'copied' })
  t.same(await Promise.all(rounds), [
    [1, false],
    [2, true],
  ])
  ending.abort()
  await t.rejects(running)
})
