// Tests the key files, the state directory, its lock and its record of starts, on real files.

import { spawn } from 'node:child_process'
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { createInterface } from 'node:readline'
import t, { type Test } from 'tap'
import { stateLevel } from '../../../agent/base/version.ts'
import { realDisk } from '../../../agent/storage/disk.ts'
import { loadState, saveState } from '../../../agent/storage/files.ts'
import {
  addDataKey,
  dropDataKeys,
  formatUnlockKey,
  loadManagerKeys,
  loadNodeKeys,
  makeManagerKeys,
  makeNodeKeys,
  makeUnlockKey,
  parseUnlockKey,
  saveManagerKeys,
  saveNodeKeys,
} from '../../../agent/storage/keystore.ts'
import { recordStart } from '../../../agent/storage/starts.ts'
import { openStateDirectory } from '../../../agent/storage/state-directory.ts'
import { makeSigningKeys, sign, verify } from '../../../net/secure/crypto.ts'
import { hardState } from './wal-model.ts'

function directoryOf(test: Test): string {
  const directory = mkdtempSync(`${tmpdir()}/skep-state-`)
  test.teardown(() => rmSync(directory, { recursive: true, force: true }))
  return directory
}

t.test("an unlock key is parsed and formatted in Swarm's format", async (t) => {
  const text = 'SWMKEY-1-jz+lRoTssQW+fOY4Sk/zSjzpYKdjw2Xvr1eHeiTcgiw'
  t.equal(formatUnlockKey(parseUnlockKey(text)), text)
  t.equal(formatUnlockKey(makeUnlockKey()).length, text.length)
  for (const bad of [
    '',
    'wrong',
    'SWMKEY-1-',
    'SWMKEY-2-aaaa',
    `${text}=`,
    `${text.slice(0, -2)}`,
    'SWMKEY-1-a b',
  ]) {
    t.throws(() => parseUnlockKey(bad), { code: 'bad-request', message: 'invalid key string' }, bad)
  }
})

t.test(
  'an encrypted key file opens only with its key and reveals none of its contents',
  async (t) => {
    const place = { disk: realDisk, directory: directoryOf(t) }
    t.same(await loadManagerKeys(place), { type: 'absent' })
    const keys = makeManagerKeys(makeSigningKeys())
    const unlockKey = makeUnlockKey()
    await saveManagerKeys(place, { keys, unlockKey: undefined })
    t.same(await loadManagerKeys(place), { type: 'open', keys, isSealed: false })
    t.same(await loadManagerKeys(place, unlockKey), { type: 'open', keys, isSealed: false })
    t.equal(statSync(`${place.directory}/manager.key`).mode & 0o777, 0o600)
    t.ok(
      findInDirectory(place.directory, keys.managerKey.privateKey),
      'the search finds the key in the unencrypted file',
    )

    await saveManagerKeys(place, { keys, unlockKey })
    t.same(await loadManagerKeys(place), { type: 'locked' })
    t.same(await loadManagerKeys(place, unlockKey), { type: 'open', keys, isSealed: true })
    const refusal = { message: 'swarm could not be unlocked: invalid key provided' }
    const otherLength = parseUnlockKey('SWMKEY-1-aaaa')
    await t.rejects(loadManagerKeys(place, makeUnlockKey()), refusal)
    await t.rejects(loadManagerKeys(place, otherLength), refusal)
    const { managerKey, clusterKey, dataKeys } = keys
    const secrets = [managerKey.privateKey, clusterKey?.privateKey, dataKeys[0].key, unlockKey]
    for (const secret of secrets)
      t.notOk(findInDirectory(place.directory, secret ?? new Uint8Array(1)))
  },
)

function findInDirectory(directory: string, secret: Uint8Array): boolean {
  return readdirSync(directory).some((name) => {
    const bytes = readFileSync(`${directory}/${name}`)
    return bytes.includes(secret) || bytes.includes(Buffer.from(secret).toString('base64'))
  })
}

t.test(
  'keys work after being saved, and old data keys are dropped when no longer needed',
  async (t) => {
    const place = { disk: realDisk, directory: directoryOf(t) }
    const clusterKey = makeSigningKeys()
    const first = makeManagerKeys(clusterKey)
    const second = addDataKey(first)
    await saveManagerKeys(place, { keys: second, unlockKey: undefined })
    const found = await loadManagerKeys(place)
    const keys = found.type === 'open' ? found.keys : first
    const message = new Uint8Array([1, 2, 3])
    const signature = sign(keys.clusterKey?.privateKey ?? new Uint8Array(32), message)
    t.ok(verify(clusterKey.publicKey, { message, signature }))
    t.same(keys.dataKeys[1], first.dataKeys[0])
    t.equal(dropDataKeys(keys, [first.dataKeys[0].id]).dataKeys.length, 2)
    t.same(dropDataKeys(keys, []).dataKeys, [second.dataKeys[0]])
    t.equal(await loadNodeKeys(place), undefined)
    const node = makeNodeKeys(5)
    await saveNodeKeys(place, node)
    t.same(await loadNodeKeys(place), node)
    const next = { keys: makeNodeKeys(6).keys, certificate: new Uint8Array([1]) }
    await saveNodeKeys(place, { ...node, next })
    t.same(await loadNodeKeys(place), { ...node, next })
    await saveManagerKeys(place, { keys: { ...second, next }, unlockKey: undefined })
    const both = await loadManagerKeys(place)
    t.same(both.type === 'open' && both.keys.next, next)
  },
)

t.test('a state file with a flipped bit at any position is rejected', async (t) => {
  const directory = directoryOf(t)
  const path = `${directory}/file`
  await saveState(realDisk, path, { value: { hello: 'world', bytes: new Uint8Array(3) } })
  const good = readFileSync(path)
  for (let at = 0; at < good.length; at++) {
    const bad = Buffer.from(good)
    bad[at] = (bad[at] ?? 0) ^ 1
    writeFileSync(path, bad)
    await t.rejects(loadState(realDisk, path), { code: 'damaged-data' }, `byte ${at}`)
  }
  writeFileSync(path, good.subarray(0, 10))
  await t.rejects(loadState(realDisk, path), { code: 'damaged-data' })
  t.same(await loadState(realDisk, `${directory}/none`), { type: 'absent' })
})

t.test(
  'a state directory is accessible only to its owner, and a newer version is rejected',
  async (t) => {
    const directory = `${directoryOf(t)}/state`
    mkdirSync(directory, { mode: 0o755 })
    const open = await openStateDirectory(realDisk, directory)
    t.equal(statSync(directory).mode & 0o777, 0o700)
    await saveNodeKeys({ disk: realDisk, directory }, makeNodeKeys(0))
    writeFileSync(`${directory}/manager.key.new`, 'left by a crash')
    open.close()
    const again = await openStateDirectory(realDisk, directory)
    t.notOk(readdirSync(directory).includes('manager.key.new'))
    again.close()
    writeFileSync(`${directory}/version`, `${stateLevel + 1}\n`)
    await t.rejects(openStateDirectory(realDisk, directory), {
      code: 'not-supported',
      message: `state directory ${directory} has version ${stateLevel + 1}, but this agent supports versions up to ${stateLevel}; run the newer agent version again, or restore a backup that this version created, which loses all later changes`,
    })
  },
)

t.test('a damaged version or lock file does not keep the agent from starting', async (t) => {
  const directory = directoryOf(t)
  const logged: string[] = []
  const log = (level: string, event: string, fields?: object): void =>
    void logged.push(`${level} ${event} ${JSON.stringify(fields)}`)
  const open = async (): Promise<readonly string[]> => {
    const opened = await openStateDirectory(realDisk, directory, log)
    opened.close()
    return opened.damages.texts()
  }
  await open()
  const version = readFileSync(`${directory}/version`, 'utf8')
  await saveNodeKeys({ disk: realDisk, directory }, makeNodeKeys(0))
  const texts = ['', 'x', '-1', '0']
  for (const [at, text] of texts.entries()) {
    writeFileSync(`${directory}/version`, text)
    t.equal(
      (await open()).length,
      at + 1,
      'the damage is reported for as long as the renamed file exists',
    )
    t.equal(readFileSync(`${directory}/version`, 'utf8'), version)
  }
  const aside = readdirSync(directory).filter((name) => name.startsWith('version.damaged'))
  t.same(
    aside.map((name) => readFileSync(`${directory}/${name}`, 'utf8')),
    texts,
  )
  t.match(logged[0], /^error storage\.unreadable .*state-\w+\/version"/)
  for (const name of aside) rmSync(`${directory}/${name}`)
  t.same(await open(), [])
  rmSync(`${directory}/version`)
  t.match((await open())[0], /version cannot be read \(it is missing\)/)
  t.same(await open(), [])

  writeFileSync(`${directory}/lock`, 'x'.repeat(4_096))
  const held = await openStateDirectory(realDisk, directory)
  await t.rejects(openStateDirectory(realDisk, directory), { code: 'conflict' })
  held.close()
})

t.test('a second agent cannot open the state directory until the first is killed', async (t) => {
  const directory = directoryOf(t)
  const held = await openStateDirectory(realDisk, directory)
  await t.rejects(openStateDirectory(realDisk, directory), { code: 'conflict' }, 'in one process')
  held.close()
  const code = `
    const { openStateDirectory } = await import(${JSON.stringify(`${import.meta.dirname}/../../../agent/storage/state-directory.ts`)})
    const { realDisk } = await import(${JSON.stringify(`${import.meta.dirname}/../../../agent/storage/disk.ts`)})
    await openStateDirectory(realDisk, ${JSON.stringify(directory)})
    console.log('held')
    setInterval(() => {}, 1000)`
  const other = spawn(process.execPath, ['--input-type=module', '-e', code], {
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  const gone = new Promise((resolve) => other.once('exit', resolve))
  for await (const _ of createInterface({ input: other.stdout })) break
  await t.rejects(openStateDirectory(realDisk, directory), {
    code: 'conflict',
    message: new RegExp(`in use by another agent .process ${other.pid} on `),
  })
  other.kill('SIGKILL')
  await gone
  const mine = await openStateDirectory(realDisk, directory)
  mine.close()
})

t.test('a log that is older than its record of starts is detected', async (t) => {
  const directory = directoryOf(t)
  const start = (
    state: { incarnation: number; term: number; commit: number } | undefined,
  ): ReturnType<typeof recordStart> => {
    const found =
      state === undefined
        ? undefined
        : {
            ...hardState(state.term, state.commit),
            incarnation: { counter: state.incarnation, nonce: 1, foundTerm: 0, foundIndex: 0 },
          }
    return recordStart(realDisk, directory, { hardState: found, bootId: 'b1' })
  }
  t.same(await start(undefined), { count: 1, hasBooted: false, rewound: undefined })
  t.same(await start({ incarnation: 1, term: 1, commit: 5 }), {
    count: 2,
    hasBooted: false,
    rewound: undefined,
  })
  t.match(await start({ incarnation: 2, term: 3, commit: 9 }), { count: 3, rewound: undefined })
  t.match(await start({ incarnation: 1, term: 3, commit: 9 }), { rewound: /incarnation 1.* 2/ })
  t.match(await start({ incarnation: 2, term: 2, commit: 9 }), { rewound: /term 2/ })
  t.match(await start({ incarnation: 2, term: 3, commit: 8 }), { rewound: /commit 8/ })
  t.match(await start(undefined), { rewound: /incarnation 0/ })
  t.match(await start({ incarnation: 2, term: 3, commit: 9 }), { rewound: undefined })
  rmSync(`${directory}/starts`)
  t.match(await start({ incarnation: 3, term: 3, commit: 9 }), { rewound: /"starts" is missing/ })
})
