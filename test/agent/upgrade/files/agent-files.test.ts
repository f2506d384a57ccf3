// Tests uploads, copies and downloads of executables over real streams and real files.

import { spawnSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import t, { type Test } from 'tap'
import { uploadAgentFile } from '../../../../agent/cli/client/agent-upload.ts'
import { createAgentFiles } from '../../../../agent/upgrade/files/agent-files.ts'
import { blockBytes, indexFile, withFile } from '../../../../agent/upgrade/files/blocks.ts'
import { roundPauseMs, stallMsMax } from '../../../../agent/upgrade/files/download.ts'
import { retryMs, unnamedMs } from '../../../../agent/upgrade/files/file-store.ts'
import { fileKinds, filesDirectory } from '../../../../agent/upgrade/files/options.ts'
import { CodedError } from '../../../../core/base/error.ts'
import type { AgentFile } from '../../../../core/object/agent-file.ts'
import { manualClock } from '../../../support/memory-net.ts'
import { twoNodes } from '../../../support/mux-pair.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { waitFor } from '../../../support/wait.ts'
import { describe, smallExecutable } from './small-executable.ts'

const shared = randomBytes(40 * blockBytes)
const newBytes = 16 * blockBytes
const base = smallExecutable({ body: shared })
const bytes = smallExecutable({ body: Buffer.concat([shared, randomBytes(newBytes)]) })
const file = describe(bytes)
const needsRoot = { skip: process.getuid?.() !== 0 && 'mounting a tmpfs needs root' }

const until = (what: string, ask: () => boolean | Promise<boolean>) =>
  waitFor({ what, timeoutMs: 20_000 }, ask)

/** Nodes whose names start with "m" are managers. */
function makeCluster(t: Test, names: readonly string[]) {
  const clock = manualClock()
  const state = { wanted: [] as readonly AgentFile[] | undefined }
  const roleOf = (name: string) => (name.startsWith('m') ? 'manager' : 'worker')
  const nodes = Object.fromEntries(names.map((name) => [name, makeNode(name)]))
  const stallTimers = new Set<unknown>()
  // Pauses between rounds pass immediately. The test controls the other timers.
  const after = (ms: number, callback: () => void) => {
    if (ms === roundPauseMs) {
      const timer = setTimeout(callback, 1)
      return () => clearTimeout(timer)
    }
    const cancel = clock.after(ms, callback)
    if (ms === stallMsMax) stallTimers.add(cancel)
    return () => {
      stallTimers.delete(cancel)
      cancel()
    }
  }

  async function openStream(from: string, to: string, kind: string, header: unknown) {
    const node = nodes[to]
    if (node.isDown) throw new CodedError('unavailable', 'the node is down')
    const mux = await twoNodes(t, (stream) => {
      const handler = node.files.managerHandlers.streams[kind]
      const write = stream.write.bind(stream)
      stream.write = async (chunk) => {
        if (node.sentBytes > node.failure.afterBytes) {
          await stream.sent()
          if (node.failure.isStall) await stream.closed()
          throw new CodedError('unavailable', 'the link is broken')
        }
        node.sentBytes += chunk.length
        await write(chunk)
      }
      const peer = { nodeId: from, role: roleOf(from) }
      if (!handler.from.includes(peer.role)) stream.reset(new CodedError('permission-denied', 'no'))
      else handler.handle(peer, stream).catch((error) => stream.reset(error))
    })
    return mux.openStream(kind, header)
  }

  function makeNode(name: string) {
    let isMounted = false
    const directory = scratchDirectory({
      teardown: (remove) =>
        t.teardown(async () => {
          await node.files.close()
          if (isMounted) spawnSync('umount', ['--lazy', directory])
          remove()
        }),
    })
    const start = () =>
      createAgentFiles({
        ownId: name,
        stateDirectory: directory,
        peers: { openStream: (...request) => openStream(name, ...request), peer: () => undefined },
        managers: () => names.filter((each) => roleOf(each) === 'manager'),
        nameOf: (id) => id,
        wanted: () => (roleOf(name) === 'manager' ? state.wanted : []),
        onProblem: () => {},
        clock: { after: (ms, callback) => after(ms, callback), steadyMs: () => 0 },
        bugs: { report: (_subject, error) => t.error(error) },
        log: () => {},
      })
    const node = {
      directory,
      path: `${directory}/agent.new`,
      storedPath: `${filesDirectory(directory)}/${file.sha256}`,
      files: start(),
      isDown: false,
      sentBytes: 0,
      failure: { afterBytes: Number.POSITIVE_INFINITY, isStall: false },
      restart: async () => {
        await node.files.close()
        node.files = start()
      },
      resize: (size: string) => {
        const options = `${isMounted ? 'remount,' : ''}size=${size}`
        t.equal(spawnSync('mount', ['-t', 'tmpfs', '-o', options, 'tmpfs', directory]).status, 0)
        isMounted = true
      },
      fetch: (how = {}) => {
        writeFileSync(`${directory}/agent`, base)
        const { signal } = new AbortController()
        const request = { file, path: node.path, basePath: `${directory}/agent`, signal }
        return node.files.fetch({ ...request, onProgress: () => {}, ...how })
      },
      upload: (content = bytes, { cutAfterBytes = Number.POSITIVE_INFINITY } = {}) => {
        const path = `${scratchDirectory(t)}/agent`
        const { sha256 } = describe(content)
        writeFileSync(path, content)
        async function* cut(stream) {
          let count = 0
          for await (const chunk of stream) {
            if (count > cutAfterBytes) throw new Error('the client is gone')
            count += chunk.length
            yield chunk
          }
        }
        const post = async (_path, { body, stream }) => {
          if (stream) return { Warnings: await node.files.finishUpload(sha256, cut(stream)) }
          const index = { sha256, sizeBytes: body.Size, hashes: Buffer.from(body.Hashes, 'base64') }
          return { Missing: await node.files.beginUpload(index) }
        }
        return withFile(path, 'r', async (handle) => {
          const { hashes } = await indexFile(handle)
          return uploadAgentFile({ post }, { file: describe(content), handle, hashes })
        })
      },
    }
    return node
  }

  const want = (wanted: readonly AgentFile[] | undefined): void => {
    state.wanted = wanted
    for (const node of Object.values(nodes)) if (!node.isDown) node.files.refresh()
  }
  return { ...nodes, clock, stallTimers, want, openStream }
}

t.test('a worker gets the new blocks although the manager of the upload is lost', async (t) => {
  const { m1, m2, w, want } = makeCluster(t, ['m1', 'm2', 'w'])
  t.same((await m1.upload()).warnings, [])
  m1.isDown = true
  want([file])
  const { receivedBytes } = await w.fetch()
  t.ok(readFileSync(w.path).equals(bytes))
  t.equal(statSync(w.path).mode & 0o777, 0o755)
  t.ok(receivedBytes > newBytes && receivedBytes < newBytes + 3 * blockBytes, `${receivedBytes}`)
  t.same(await w.fetch(), { receivedBytes: 0 }, 'a complete file is not downloaded again')
  await m2.fetch()
  t.ok(readFileSync(m2.path).equals(bytes), 'a manager uses its own copy')
})

t.test('a download resumes after a broken link and a restart', async (t) => {
  const { m1, w, want } = makeCluster(t, ['m1', 'w'])
  await m1.upload()
  want([file])
  m1.failure.afterBytes = newBytes / 2
  await t.rejects(w.fetch(), { code: 'unavailable', message: /node w cannot.*m1: the link is/ })
  t.notOk(existsSync(w.path))
  await w.restart()
  m1.failure.afterBytes = Number.POSITIVE_INFINITY
  const { receivedBytes } = await w.fetch()
  t.ok(receivedBytes < newBytes * 0.75, `${receivedBytes} bytes`)
  t.ok(readFileSync(w.path).equals(bytes))
  t.same(readdirSync(w.directory), ['agent', 'agent.new'])
})

t.test('leftovers of another file do not end up in the download', async (t) => {
  const { m1, w, want } = makeCluster(t, ['m1', 'w'])
  await m1.upload()
  want([file])
  writeFileSync(`${w.path}.partial`, randomBytes(bytes.length + 100_000))
  writeFileSync(w.path, randomBytes(bytes.length))
  await w.fetch({ basePath: '/no/such/file' })
  t.ok(readFileSync(w.path).equals(bytes))
})

t.test('a stalled download continues with another manager, or can be aborted', async (t) => {
  const { m1, w, want, clock, stallTimers } = makeCluster(t, ['m1', 'm2', 'w'])
  await m1.upload()
  want([file])
  const stalledFetch = async (how = {}) => {
    Object.assign(m1, { sentBytes: 0, failure: { afterBytes: 200_000, isStall: true } })
    let received = 0
    const done = w.fetch({ ...how, onProgress: (count) => (received = count) })
    const isDrained = () => received > 200_000 && received === m1.sentBytes
    await until('stall', () => isDrained() && stallTimers.size === 1)
    return { done }
  }
  const controller = new AbortController()
  const aborted = await stalledFetch({ signal: controller.signal })
  controller.abort(new Error('cancelled'))
  await t.rejects(aborted.done, { message: 'cancelled' })
  await w.files.discard(w.path)
  t.same(readdirSync(w.directory), ['agent'])
  const { done } = await stalledFetch()
  clock.advance(stallMsMax)
  t.ok((await done).receivedBytes < newBytes + 6 * blockBytes)
})

t.test('stalled downloads do not hold up that of another worker', async (t) => {
  const slow = ['w1', 'w2', 'w3', 'w4', 'w5']
  const { m1, w, want, openStream } = makeCluster(t, ['m1', 'w'])
  await m1.upload()
  want([file])
  const header = { sha256: file.sha256, indexes: [...Array(50).keys()] }
  const streams = await Promise.all(
    slow.map((name) => openStream(name, 'm1', fileKinds.blocks, header)),
  )
  for (const stream of streams) await stream.read()
  await w.fetch()
  t.ok(readFileSync(w.path).equals(bytes))
  // The manager closes its file when a transfer ends.
  for (const stream of streams) while ((await stream.read()) !== undefined);
})

t.test('an upload sends only what the manager lacks, also after an interruption', async (t) => {
  const { m1 } = makeCluster(t, ['m1'])
  await m1.upload(base)
  await t.rejects(m1.upload(bytes, { cutAfterBytes: newBytes / 2 }), /the client is gone/)
  t.notOk(await m1.files.has(file.sha256))
  const { sentBytes } = await m1.upload()
  t.ok(sentBytes < newBytes * 0.75, `${sentBytes} bytes`)
  t.ok(readFileSync(m1.storedPath).equals(bytes))
  t.ok((await m1.upload()).sentBytes < 2_000)
})

t.test('a manager refuses an invalid upload and keeps nothing', async (t) => {
  const { m1 } = makeCluster(t, ['m1'])
  await t.rejects(m1.upload(Buffer.from('#!/bin/sh\n')), /the uploaded file is a script/)
  t.same(readdirSync(filesDirectory(m1.directory)), [])
  const index = { sha256: file.sha256, sizeBytes: 1, hashes: Buffer.alloc(16) }
  for (const wrong of [{ sha256: '../x' }, { sizeBytes: 2 ** 30 }, { hashes: Buffer.alloc(1) }]) {
    await t.rejects(m1.files.beginUpload({ ...index, ...wrong }), { code: 'bad-request' })
  }
  await t.rejects(m1.files.finishUpload(file.sha256, []), { code: 'conflict' })
  await m1.files.beginUpload(index)
  const body = (async function* () {
    yield Buffer.from('this is not zstd')
  })()
  await t.rejects(m1.files.finishUpload(file.sha256, body), { code: 'damaged-data' })
})

t.test('a worker gets only the files that the state names', async (t) => {
  const { m1, w, want, openStream } = makeCluster(t, ['m1', 'w'])
  await m1.upload()
  await t.rejects(w.fetch(), { code: 'not-found', message: /no manager has the new executable/ })
  for (const [kind, header, code] of [
    [fileKinds.blocks, { sha256: file.sha256, indexes: [0] }, 'not-found'],
    [fileKinds.hashes, { sha256: '../manager.key' }, 'bad-request'],
    [fileKinds.copy, file, 'permission-denied'],
  ] as const) {
    await t.rejects((await openStream('w', 'm1', kind, header)).read(), { code })
  }
  want(undefined)
  await t.rejects(w.fetch(), { code: 'unavailable' }, 'during an election, the worker must retry')
})

t.test('an absent manager reports the missing file until it has copied it', async (t) => {
  const { m1, m2, want, clock } = makeCluster(t, ['m1', 'm2'])
  m2.isDown = true
  t.match((await m1.upload()).warnings, [
    /^Manager m2 does not have the file yet: the node is down/,
  ])
  Object.assign(m2, { isDown: false })
  m1.isDown = true
  want([file])
  await until('problem', () => m2.files.problem() !== undefined)
  t.match(m2.files.problem(), /node m2 cannot download/)
  m1.isDown = false
  clock.advance(retryMs)
  await until('copy', () => m2.files.problem() === undefined)
  t.ok(readFileSync(m2.storedPath).equals(bytes))
})

t.test('a damaged copy is never delivered, and is replaced', async (t) => {
  const { m1, w, want } = makeCluster(t, ['m1', 'm2', 'w'])
  await m1.upload()
  want([file])
  for (const isRestarted of [false, true]) {
    writeFileSync(m1.storedPath, Buffer.alloc(bytes.length))
    writeFileSync(w.path, '')
    if (isRestarted) await m1.restart()
    await w.fetch()
    t.ok(readFileSync(w.path).equals(bytes))
    await until('repair', () => readFileSync(m1.storedPath).equals(bytes))
  }
})

t.test('a file is deleted when the state stops naming it, or has never named it', async (t) => {
  const { m1, want, clock } = makeCluster(t, ['m1'])
  const other = describe(base)
  await m1.upload()
  await m1.upload(base)
  want([file])
  await m1.fetch()
  want([])
  await until('deletion', async () => !(await m1.files.has(file.sha256)))
  t.ok(await m1.files.has(other.sha256), 'a recent upload stays')
  await m1.restart()
  want([])
  await m1.upload()
  t.ok(await m1.files.has(other.sha256), 'a manager that is still applying its log deletes nothing')
  want([file])
  await m1.fetch()
  clock.advance(unnamedMs)
  await until('deletion', async () => !(await m1.files.has(other.sha256)))
  t.ok(await m1.files.has(file.sha256))
})

t.test('a full disk is reported with the sizes, and no file is left', needsRoot, async (t) => {
  const { m1, m2, w, want } = makeCluster(t, ['m1', 'm2', 'w'])
  for (const node of [m2, w]) node.resize('50m')
  const full = (name: string) =>
    new RegExp(`node ${name} does not have enough disk space.*104 MB are needed.*only 5\\d MB are`)
  await t.rejects(m2.upload(), { code: 'disk-full', message: full('m2') })
  t.match((await m1.upload()).warnings, [full('m2')])
  t.same(readdirSync(filesDirectory(m2.directory)), [])
  want([file])
  await t.rejects(w.fetch(), { code: 'disk-full', message: full('w') })
  t.same(readdirSync(w.directory), ['agent'])

  w.resize('200m')
  let isShrunk = false
  const onProgress = (count: number): void => {
    if (count < blockBytes || isShrunk) return
    isShrunk = true
    w.resize('4m')
  }
  await t.rejects(w.fetch({ onProgress }), { code: 'disk-full', message: /node w does not have/ })
  t.same(readdirSync(w.directory), ['agent'], 'the disk filled up during the download')
})
