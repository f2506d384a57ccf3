// Tests how a deferred join reads its token file and how often it is repeated.

import { statSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { checkDeferredJoin, readTokenFile, retryJoin } from '../../../agent/daemon/deferred-join.ts'
import { deferredJoinPath, saveDeferredJoin } from '../../../agent/daemon/deferred-join-file.ts'
import { scratchDirectory } from '../../support/scratch.ts'

const secret = '1byhgnbnny5zlyk215nhft0fk'
const bare = `SWMTKN-1-0ylieng8i6egc0gbhqfprvuf66xfybwofsh4vqqi1ouiox6xe9-${secret}`
const token = `${bare}-192.0.2.1`
const request = { joinToken: '', remoteAddresses: [], availability: 'drain' } as const

t.test('a token file may come from any editor, and is never quoted', async (t) => {
  const directory = scratchDirectory(t)
  const path = `${directory}/token`
  t.equal(await readTokenFile(path), undefined)
  const text = `\ufeff# Berlin\r\n ${token} \r\n\r\n`
  for (const content of [token, text, Buffer.from(text, 'utf16le')]) {
    writeFileSync(path, content)
    t.equal(await readTokenFile(path), token)
  }
  writeFileSync(path, '# Paste the token here.\r\n')
  t.equal(await readTokenFile(path), undefined)
  writeFileSync(path, token.slice(1))
  const error = String(await readTokenFile(path).catch((error) => error))
  t.match(error, `cannot use the token file ${path}: invalid join token`)
  t.notMatch(error, secret)
  await t.rejects(readTokenFile(directory), /not a regular file/)
})

t.test('a request that can never succeed is rejected immediately', async (t) => {
  const check = (more: object) => checkDeferredJoin({ ...request, ...more })
  await t.rejects(check({ joinToken: bare.slice(0, -1) }), /invalid join token/)
  await t.rejects(check({ joinToken: bare }), /does not contain a manager address/)
  await t.rejects(check({ tokenFile: 'token' }), /absolute path/)
  await t.rejects(check({ joinToken: token, remoteAddresses: ['a:0'] }), /port must be/)
  await t.resolves(check({ tokenFile: `${scratchDirectory(t)}/later`, advertiseAddress: 'wlan7' }))
})

t.test('a join is repeated with growing pauses, and logs each reason once', async (t) => {
  const stateDirectory = scratchDirectory(t)
  const tokenFile = `${stateDirectory}/token`
  await saveDeferredJoin(stateDirectory, { ...request, tokenFile })
  t.equal(statSync(deferredJoinPath(stateDirectory)).mode & 0o777, 0o600)
  const [pausesMs, events, calls]: [number[], string[], unknown[]] = [[], [], []]
  let attempt = (): unknown => undefined
  const retries = retryJoin({
    stateDirectory,
    clock: {
      randomBytes: () => Uint8Array.of(255),
      after: (ms, callback) => {
        pausesMs.push(ms)
        attempt = callback
        return () => undefined
      },
    },
    log: (_level, event) => void events.push(event),
    join: async (call) => {
      if (calls.push(call) === 1) throw new Error(`cannot use ${call.token}`)
      return []
    },
  })
  for (let count = 0; count < 7; count++) await attempt()
  t.same(pausesMs, [0, 1_000, 2_000, 4_000, 8_000, 16_000, 30_000, 30_000])
  t.match(retries.reason(), 'is missing or empty')
  writeFileSync(tokenFile, token)
  await attempt()
  t.equal(retries.reason(), 'cannot use SWMTKN-1-...')
  await attempt()
  t.same(calls[1], { token, remoteAddresses: [], availability: 'drain' })
  const failed = 'join.deferred-failed'
  t.same(events, ['join.deferred', failed, failed, 'join.deferred-done'])
})
