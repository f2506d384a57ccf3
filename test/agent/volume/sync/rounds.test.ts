// Tests rounds through their public functions, with a real thread on each side.

import { randomBytes } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import t from 'tap'
import type { Progress } from '../../../../agent/volume/contracts.ts'
import { finishRound } from '../../../../agent/volume/sync/rounds.ts'
import { CodedError } from '../../../../core/base/error.ts'
import { numberedRandom } from '../../../../core/base/random.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { makePair, runThreads } from './pair.ts'
import { changeTree, describeTrees } from './trees.ts'

const { signal } = new AbortController()

t.test(
  'a round copies what the containers wrote until the pause, and reports progress',
  async (t) => {
    const pair = makePair(scratchDirectory(t), 2)
    for (const root of pair.primary.directories)
      changeTree(numberedRandom(1), root, 60, '/nonexistent')
    writeFileSync(`${pair.from}/large`, randomBytes(20_000_000))
    let progress: Progress | undefined
    const result = await runThreads(pair, {
      onProgress: (latest) => {
        progress = latest
      },
      paused: (work) => {
        writeFileSync(`${pair.from}/last`, 'written just before the pause')
        return work(signal)
      },
    })
    t.same(describeTrees(pair.copy.directories), describeTrees(pair.primary.directories))
    t.equal(await finishRound({ ...pair.copy, signal }), 'complete')
    t.ok(result.isComplete && result.sentBytes > 20_000_000 && result.lastPassBytes < 100_000)
    t.match(progress, { sentBytes: result.sentBytes, readBytes: progress?.totalBytes })
  },
)

t.test(
  'a round that the receiver refuses changes nothing, and the sender learns why',
  async (t) => {
    const pair = makePair(scratchDirectory(t))
    writeFileSync(`${pair.from}/file`, 'old')
    await runThreads(pair)
    writeFileSync(`${pair.from}/file`, 'new')
    const refusal = { code: 'conflict', message: 'the epoch has changed' } as const
    const beforeApply = (): never => {
      throw new CodedError(refusal.code, refusal.message)
    }
    await t.rejects(runThreads(pair, {}, { beforeApply }), refusal)
    t.equal(await finishRound({ ...pair.copy, signal }), 'complete')
    t.equal(readFileSync(`${pair.to}/file`, 'utf8'), 'old')
  },
)

t.test('a receiver that is killed during a first copy leaves an incomplete copy', async (t) => {
  const pair = makePair(scratchDirectory(t))
  writeFileSync(`${pair.from}/file`, 'data')
  const killer = new AbortController()
  const round = runThreads(pair, {}, { signal: killer.signal, beforeApply: () => killer.abort() })
  await t.rejects(round, { code: 'unavailable' })
  t.ok(existsSync(`${pair.to}/file`))
  t.equal(await finishRound({ ...pair.copy, signal }), 'incomplete')
  t.same(readdirSync(pair.copy.stateDirectory), ['state'])
})
