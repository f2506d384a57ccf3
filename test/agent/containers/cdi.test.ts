// Tests the reading of CDI specifications, and how each kind of runtime applies their devices.

import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { readCatalog } from '../../../agent/containers/cdi/catalog.ts'
import { type CdiSupport, selectDevices, withEdits } from '../../../agent/containers/cdi/edits.ts'
import { requestBuilderFor } from '../../../agent/containers/docker/docker-cdi.ts'
import { configOfTask } from '../../../agent/containers/task-container.ts'
import { HardwareWatch } from '../../../agent/node/hardware-watch.ts'
import { present } from '../../../core/base/assert.ts'
import { makeTask, testNode } from './task.ts'

/** Has the layout that `nvidia-ctk cdi generate` writes. */
const nvidia = `---
cdiVersion: 0.5.0
kind: nvidia.com/gpu
devices:
    - name: "0"
      containerEdits: &edits
        deviceNodes:
            - path: /dev/nvidia0
              major: 195
              fileMode: 438
              permissions: rwm
        hooks:
            - hookName: createContainer
              path: /usr/bin/nvidia-cdi-hook
              args: [nvidia-cdi-hook, chmod, --mode, 0755, --path, /dev/dri]
    - name: all
      containerEdits: *edits
containerEdits:
    env:
        - NVIDIA_VISIBLE_DEVICES=void
    additionalGids: [0, 44]
    netDevices: null
    hooks:
        - hookName: createContainer
          path: /usr/bin/nvidia-cdi-hook
          args: [nvidia-cdi-hook, update-ldcache, --folder, /usr/lib]
          env: [NVIDIA_CTK_DEBUG=false]
    mounts:
        - hostPath: /usr/lib/libcuda.so.570.1
          containerPath: /usr/lib/libcuda.so.570.1
          options: [ro, nosuid, nodev, rbind, rprivate]
`

function json(containerEdits: object): string {
  const devices = [{ name: 'c', containerEdits }]
  return JSON.stringify({ cdiVersion: '0.6.0', kind: 'a.org/b', devices })
}

function directoryWith(t: Test, files: Readonly<Record<string, string>>): string {
  const directory = mkdtempSync(join(tmpdir(), 'skep-cdi-'))
  t.teardown(() => rmSync(directory, { recursive: true }))
  for (const [name, text] of Object.entries(files)) writeFileSync(join(directory, name), text)
  return directory
}

const task = makeTask({ image: 'a', env: ['A=1', 'NVIDIA_VISIBLE_DEVICES=all'] })
const config = configOfTask(task, { nodeId: testNode, files: [] })

t.test("overlapping devices of NVIDIA's specification are applied once", async (t) => {
  const support: CdiSupport = {
    type: 'embedded',
    directories: [directoryWith(t, { 'n.yaml': nvidia })],
  }
  const { edits } = present(
    await selectDevices({ 'skep.cdi-devices': 'gpu:1,gpu=all' }, support),
    'devices',
  )
  t.strictSame(edits.nodes, [
    { path: '/dev/nvidia0', hostPath: '/dev/nvidia0', permissions: 'rwm', mode: 0o666 },
  ])
  t.strictSame(
    edits.hooks.map(({ args }) => args[3]),
    ['/usr/lib', '0755'],
  )
  const { env, groups, mounts } = withEdits(config, edits)
  t.strictSame([env, groups], [['A=1', 'NVIDIA_VISIBLE_DEVICES=void'], ['44']])
  t.match(mounts, [{ type: 'bind', target: '/usr/lib/libcuda.so.570.1', readOnly: true }])
})

t.test('Docker with CDI support gets only the names of the devices', async (t) => {
  const info = { CDISpecDirs: [directoryWith(t, { 'n.yaml': nvidia })] }
  const requestOf = await requestBuilderFor({ 'skep.cdi-devices': 'gpu:1' }, async () => info)
  const { body } = requestOf(config, { engineVersion: '1.50', endpoints: [] })
  t.match(body['HostConfig'], {
    DeviceRequests: [{ Driver: 'cdi', DeviceIDs: ['nvidia.com/gpu=0'] }],
  })
  t.notMatch(JSON.stringify(body), /void|libcuda/)
})

t.test(
  'a node distinguishes unusable devices from missing ones, and lists only usable ones',
  async (t) => {
    const directories = [directoryWith(t, { 'n.yaml': nvidia, 'a.json': json({ env: ['A=1'] }) })]
    const support: CdiSupport = { type: 'translated', directories }
    const watch = new HardwareWatch({ support: () => support, onChange: () => {} })
    const paths = [
      'cdi/a.org/b=c',
      'cdi/gpu=all',
      'cdi/gpu:2',
      'file-system/proc',
      'file-system/nosuchfs',
    ]
    const found = await watch.around(async () => [])(paths.map((path) => `/.skep/${path}`))
    t.strictSame(
      found.map(({ kind }) => kind),
      ['device', 'file', 'missing', 'file', 'missing'],
    )
    t.strictSame(watch.plugins, [{ type: 'CDI', name: 'a.org/b=c' }])
    await t.rejects(selectDevices({ 'skep.cdi-devices': 'gpu=0' }, support), /it uses hooks/)
  },
)

t.test(
  'a later directory wins, and a conflict within a directory removes the device',
  async (t) => {
    const run = directoryWith(t, { 'a.json': json({ env: ['A=2'] }) })
    const directories = [
      directoryWith(t, { 'a.json': json({ env: ['A=1'] }) }),
      run,
      join(run, 'absent'),
    ]
    t.strictSame((await readCatalog(directories)).devices.get('a.org/b=c')?.own.env, ['A=2'])
    writeFileSync(join(run, 'b.json'), json({}))
    const { devices, problems } = await readCatalog(directories)
    t.equal(devices.size, 0)
    t.match(problems, [{ file: /b\.json$/, reason: /a\.json also defines the device a\.org\/b=c/ }])
  },
)

t.test('a broken file is named with the place of its error, and spares other files', async (t) => {
  const directory = directoryWith(t, {
    '1.json': '{',
    '2.yaml': 'a: [',
    '3.json': json({ deviceNodes: [{ path: 'dev' }] }),
    '4.json': json({ hooks: [{ hookName: 'never', path: '/a' }] }),
    '5.json': json({ mount: [] }),
    'good.json': json({}),
    'notes.txt': '{',
  })
  mkdirSync(join(directory, '6.yaml'))
  const { devices, problems } = await readCatalog([directory])
  t.strictSame([...devices.keys()], ['a.org/b=c'])
  t.equal(problems.length, 6)
  t.match(
    problems.map(({ reason }) => reason),
    [
      /JSON/,
      /line 1/,
      /deviceNodes\[0\]\.path must be an absolute path/,
      /hookName must be one of/,
      /unknown key "mount"/,
      /regular file/,
    ],
  )
})
