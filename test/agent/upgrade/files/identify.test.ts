// Tests how executables are identified, and what is said about all other files.

import { spawnSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { zstdCompressSync } from 'node:zlib'
import t from 'tap'
import { blockBytes } from '../../../../agent/upgrade/files/blocks.ts'
import { openAgentFile } from '../../../../agent/upgrade/files/identify.ts'
import { ownAgentFile, ownBuild } from '../../../../agent/upgrade/files/own-file.ts'
import { findStamp } from '../../../../agent/upgrade/files/stamp.ts'
import { scratchDirectory } from '../../../support/scratch.ts'
import { describe, smallExecutable } from './small-executable.ts'

const directory = scratchDirectory(t)

async function identified(path: string) {
  const { file, handle } = await openAgentFile(path)
  await handle.close()
  return file
}

function identifyBytes(bytes: Uint8Array | string) {
  writeFileSync(`${directory}/file`, bytes)
  return identified(`${directory}/file`)
}

t.test('an executable is identified, also with bytes appended', async (t) => {
  const bytes = smallExecutable()
  t.same(await identifyBytes(bytes), describe(bytes))
  const longer = Buffer.concat([bytes, randomBytes(100_000)])
  t.same(await identifyBytes(longer), describe(longer))
})

t.test('the checksum is found wherever it lies in a block', async (t) => {
  const { checksumAt } = findStamp(smallExecutable({ body: Buffer.alloc(0) }))
  for (let shift = -5; shift <= 1; shift += 1) {
    const bytes = smallExecutable({ body: randomBytes(blockBytes - checksumAt + shift) })
    t.same(await identifyBytes(bytes), describe(bytes))
  }
})

t.test('the platform consists of the architecture and any unusual loader', async (t) => {
  for (const [machine, loader, platform] of [
    [183, '/lib/ld-linux-aarch64.so.1', 'arm64'],
    [183, '/lib/ld-musl-aarch64.so.1', 'arm64-musl'],
    [62, '/opt/skep/ld.so\0/opt/skep', 'amd64-archive'],
  ] as const) {
    t.match(await identifyBytes(smallExecutable({ machine, loader })), { platform })
  }
})

t.test('a file that is cut off anywhere is reported as truncated', async (t) => {
  const bytes = smallExecutable()
  for (const length of [1, 4, 63, 64, 300, 100_000, bytes.length - 70, bytes.length - 1]) {
    const message = new RegExp(`file is truncated: it has ${length} bytes`)
    await t.rejects(identifyBytes(bytes.subarray(0, length)), { message })
  }
})

t.test('a change to any byte is refused', async (t) => {
  const bytes = smallExecutable({ body: randomBytes(10) })
  const outcomes = new Set<string>()
  for (let at = 0; at < bytes.length; at += 1) {
    const changed = Buffer.from(bytes)
    changed[at] ^= 1 << (at % 8)
    outcomes.add(await identifyBytes(changed).then(JSON.stringify, ({ code }) => code))
  }
  t.same([...outcomes], ['invalid-argument'])
  bytes[515] ^= 1
  await t.rejects(identifyBytes(bytes), { message: /is damaged/ })
})

t.test('other files are refused with an explanation', async (t) => {
  const note = Buffer.from('NODE_SEA_BLOB ... "/run-daemon.ts"')
  for (const [bytes, message] of [
    ['', /file is empty/],
    ['#!/bin/sh\n', /file is a script, not an executable of Skep/],
    ['<html>Not Found</html>', /file is not an executable of Skep/],
    [zstdCompressSync('tar'), /is a compressed archive.*tar --zstd -xf.*upgraded manually/],
    [smallExecutable({ note, isSealed: false }), /older release of Skep.*one node at a time/],
    ['!<arch>\ndebian-binary   ', /cannot unpack the Debian package.*ar p /],
  ] as const) {
    await t.rejects(identifyBytes(bytes), { code: 'invalid-argument', message })
  }
  spawnSync('mkfifo', [`${directory}/fifo`])
  for (const [path, message] of [
    [`${directory}/missing`, /cannot read .*missing: /],
    [directory, /is a directory/],
    [`${directory}/fifo`, /is not a regular file/],
    ['/bin/sh', /is a program, but it is not Skep/],
    [process.execPath, /is a program, but it is not Skep/],
  ] as const) {
    await t.rejects(identified(path), { code: 'invalid-argument', message })
  }
})

t.test(
  'the executable in a Debian package is identified',
  { skip: spawnSync('dpkg-deb', ['--version']).status !== 0 && 'needs dpkg-deb' },
  async (t) => {
    const root = `${directory}/root`
    const pack = () => spawnSync('dpkg-deb', ['--build', root, `${directory}/skep.deb`])
    for (const each of ['DEBIAN', 'usr/bin']) mkdirSync(`${root}/${each}`, { recursive: true })
    const control = 'Package: skep\nVersion: 1\nArchitecture: all\nMaintainer: M\nDescription: d\n'
    writeFileSync(`${root}/DEBIAN/control`, control)
    pack()
    await t.rejects(identified(`${directory}/skep.deb`), { message: /package, but it is not Skep/ })
    const bytes = smallExecutable()
    writeFileSync(`${root}/usr/bin/agent`, bytes)
    pack()
    t.same(await identified(`${directory}/skep.deb`), describe(bytes))
  },
)

t.test('the running executable is described', async (t) => {
  t.equal((await ownBuild()).platform, process.arch === 'x64' ? 'amd64' : 'arm64')
  const { sha256, sizeBytes } = describe(readFileSync(process.execPath))
  t.same(await ownAgentFile(), { ...(await ownBuild()), sha256, sizeBytes })
})
