// Checks that the build rejects a client that needs Linux, and that an old Node.js gets a clear error.

import { spawnSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import t from 'tap'
import { buildOptions } from '../../../scripts/build/bundle.ts'
import { bundleClient } from '../../../scripts/build/client.ts'
import { oldestNodeVersion } from '../../../scripts/lab/oldest-node.ts'

const root = buildOptions.absWorkingDir ?? ''

t.test('the build fails if the client reaches native code or the files of Linux', async (t) => {
  for (const [entry, message] of [
    ['agent/base/core-dump.ts', 'agent/base/core-dump.ts imports net/native/ffi.ts'],
    ['agent/base/boot-id.ts', 'agent/base/boot-id.ts uses "/proc/'],
  ]) {
    await t.rejects(bundleClient({ ...buildOptions, entryPoints: [entry] }, {}), { message })
  }
})

t.test('the launcher refuses the versions of Node.js that the package excludes', async (t) => {
  const { engines } = JSON.parse(readFileSync(`${root}/package.json`, 'utf8'))
  t.equal(engines.node, `^${oldestNodeVersion} || >=24`)
  for (const version of ['20.19.0', '22.14.0', '23.1.0']) {
    const pretend = `data:text/javascript,Object.defineProperty(process.versions,'node',{value:'${version}'})`
    const args = ['--import', pretend, `${root}/agent/npm/agent-client.mjs`, '--version']
    const { status, stderr } = spawnSync(process.execPath, args, { encoding: 'utf8' })
    t.equal(status, 1)
    t.match(stderr, `needs Node.js 22.15 or a later LTS version, but this is Node.js ${version}.`)
  }
})
