// Tests a node without Docker whose disk is too small for an image. The error suggests a remedy, no
// part of the image is left behind, and the same image loads once there is enough space.

import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { gzipSync } from 'node:zlib'
import t from 'tap'
import { startAgent } from '../../support/agent.ts'
import { savedImage } from '../../support/images/image-store.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { tarOf } from '../../support/images/tar.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const megabyte = 2 ** 20
const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const host = lab.host(0)
const state = join(host.directory, 'state')

const must = async (...command: readonly string[]): Promise<string> => {
  const { code, stdout, stderr } = await host.run(command)
  if (code !== 0) throw new Error(`${command.join(' ')}: ${stderr}`)
  return stdout
}
mkdirSync(state)
await must('mount', '-t', 'tmpfs', '-o', 'size=64m', 'tmpfs', state)
const agent = await startAgent(host)
await importImage(agent, shellImage())

const files = Array.from({ length: 64 }, (_, at) => ({
  path: `file${at}`,
  content: new Uint8Array(megabyte),
}))
const layers = [tarOf(files.slice(0, 8)), tarOf(files)]
const packed = join(host.directory, 'packed.tar')
writeFileSync(packed, savedImage({ layers, names: ['big:1'], pack: gzipSync }))
const plain = join(host.directory, 'plain.tar')
writeFileSync(plain, savedImage({ layers, names: ['big:1'] }))

/** Returns the disk space that the node's images use, in KiB. */
async function usedKib(): Promise<number> {
  return Number((await must('du', '-sk', join(state, 'runtime/images'))).split('\t')[0])
}

const before = await usedKib()
for (const [what, path] of Object.entries({ unpacked: packed, 'put on the disk': plain })) {
  t.test(`an image that is too large to be ${what} is rejected and cleaned up`, async (t) => {
    const { code, stderr } = await agent.cli('image', 'load', '--input', path)
    t.equal(code, 1)
    t.match(
      stderr,
      /not enough disk space in .*: \d+ bytes are free, .*free some disk space, .*"agent image prune --all"/,
    )
    await waitFor(
      {
        what: `disk usage back at ${before} KiB`,
        timeoutMs: 20_000,
        describe: () => must('du', '-ak', join(state, 'runtime/images')),
      },
      async () => (await usedKib()) <= before + 16,
    )
    t.match(await agent.mustCli('image', 'ls', '--format', '{{.Repository}}'), /^skep\/shell$/)
  })
}

t.test('the same image loads once the disk is larger', async (t) => {
  await must('mount', '-o', 'remount,size=256m', state)
  t.equal(await agent.mustCli('image', 'load', '--input', packed), 'Loaded image: big:1')
})

t.test('images can be removed when the disk is completely full', async (t) => {
  const ballast = join(state, 'ballast')
  await host.run(['sh', '-c', `cat /dev/zero > ${ballast}`])
  t.match(await must('df', '--output=avail', state), /\n *0\n/)
  t.match(await agent.mustCli('image', 'rm', 'big:1'), /^Untagged: big:1\nDeleted: sha256:/)
  await waitFor({ what: 'room', timeoutMs: 20_000 }, async () => (await usedKib()) <= before + 16)
  await must('rm', ballast)
  await agent.restart()
  t.match(await agent.mustCli('image', 'ls', '--format', '{{.Repository}}'), /^skep\/shell$/)
})
