// Tests the Compose keys that request hardware, and the selection of CDI devices on a node.

import t from 'tap'
import { readComposeFile } from '../../../core/compose/read.ts'
import { hardwareLabels } from '../../../core/compose/service/hardware.ts'
import { hostAccessOf } from '../../../core/object/host-access.ts'
import { parseCdiRequest, selectCdiDevices } from '../../../core/spec/hardware.ts'
import { isSameHostAccess } from '../../../core/spec/same-task.ts'

function read(service: object) {
  const { file, problems } = readComposeFile({ services: { a: { image: 'a', ...service } } }, {})
  const labels = hardwareLabels(file.services['a'] ?? {}, ['services', 'a'])
  return { labels, problems: problems.map(({ message }) => message).join('\n') }
}

function reserving(request: object): object {
  return { deploy: { resources: { reservations: { devices: [request] } } } }
}

const capabilities = ['gpu']
const name = 'a.org/b=c'

t.test('every spelling of a device request becomes the same label', async (t) => {
  const visible = (value: string) => ({
    runtime: 'nvidia',
    environment: [`NVIDIA_VISIBLE_DEVICES=${value}`],
  })
  for (const [service, wanted] of [
    [{ devices: [name, '/dev/null'] }, name],
    [{ devices: [{ source: name, target: name, permissions: 'rwm' }] }, name],
    [{ gpus: 'all' }, 'gpu=all'],
    [{ gpus: [{}] }, 'gpu=all'],
    [{ gpus: [{ driver: 'nvidia', count: '2' }] }, 'nvidia.com/gpu:2'],
    [reserving({ capabilities }), 'gpu=all'],
    [reserving({ capabilities, count: 0 }), ''],
    [reserving({ capabilities, device_ids: ['0', 'GPU-3a'] }), 'gpu=0,gpu=GPU-3a'],
    [
      reserving({ capabilities: ['compute'], driver: 'nvidia', count: 'all' }),
      'nvidia.com/gpu=all',
    ],
    [reserving({ capabilities: ['tpu'], driver: 'cdi', device_ids: [name] }), name],
    [{ runtime: 'nvidia' }, 'nvidia.com/gpu=all'],
    [visible('1,0:1'), 'nvidia.com/gpu=1,nvidia.com/gpu=0:1'],
    [visible('void'), ''],
    [{ ...visible('all'), gpus: [{ count: 1 }] }, 'gpu:1'],
  ] as const) {
    const { labels, problems } = read(service)
    t.strictSame([labels['skep.cdi-devices'], problems], [wanted, ''], JSON.stringify(service))
  }
  t.strictSame(
    read({ devices: [name, '/dev/a'], device_cgroup_rules: ['c 1:* r', 'a *:* rwm'] }).labels,
    {
      'skep.devices': '/dev/a',
      'skep.device-cgroup-rules': 'c 1:* r,a *:* rwm',
      'skep.cdi-devices': name,
    },
  )
})

t.test('a request that cannot work is rejected with a remedy', async (t) => {
  for (const [service, wanted] of [
    [{ gpus: 1 }, /gpus must be "all" or a list/],
    [{ gpus: [{ count: 'many' }] }, /count must be "all" or a number/],
    [{ gpus: [{ count: 1, device_ids: ['0'] }] }, /both count and device_ids/],
    [{ gpus: [{ driver: '3dfx' }] }, /unsupported driver 3dfx: use the driver cdi/],
    [{ gpus: [{ device_ids: ['a b'] }] }, /"gpu=a b" is not a valid CDI device/],
    [reserving({ driver: 'nvidia' }), /missing the required key capabilities/],
    [reserving({ capabilities: ['tpu'] }), /capability tpu/],
    [reserving({ capabilities, driver: 'cdi', device_ids: ['0'] }), /full CDI names/],
    [{ devices: [`${name}:/dev/c`] }, /without a target/],
    [{ device_cgroup_rules: ['c 189 rwm'] }, /write TYPE MAJOR:MINOR ACCESS/],
    [{ device_cgroup_rules: ['c 4096:0 r'] }, /at most 4095/],
    [{ device_cgroup_rules: ['a 1:3 r'] }, /type a always allows everything/],
  ] as const) {
    t.match(read(service).problems, wanted)
  }
})

t.test('a count selects distinct devices, and NVIDIA comes first among GPUs', async (t) => {
  const nvidia = (...names: readonly string[]) => names.map((each) => `nvidia.com/gpu=${each}`)
  const known = [
    'intel.com/gpu=card0',
    'a.org/b=x',
    'a.org/b=y',
    ...nvidia('all', 'GPU-a', 'GPU-b', '1', '0'),
  ]
  for (const [request, wanted] of [
    ['gpu=all', nvidia('all')],
    ['gpu:2', nvidia('0', '1')],
    ['gpu:3', undefined],
    ['gpu=card0', ['intel.com/gpu=card0']],
    ['a.org/b=all', ['a.org/b=x', 'a.org/b=y']],
    ['a.org/b:1', ['a.org/b=x']],
    ['a.org/b=z', undefined],
  ] as const) {
    t.strictSame(selectCdiDevices(parseCdiRequest(request), known), wanted, request)
  }
})

t.test('other hardware needs new tasks, but another order does not', async (t) => {
  for (const label of ['skep.cdi-devices', 'skep.device-cgroup-rules']) {
    t.notOk(isSameHostAccess({ [label]: 'a' }, {}))
    t.ok(isSameHostAccess({ [label]: 'a,b' }, { [label]: 'b, a' }))
    t.ok(isSameHostAccess({ [label]: '' }, {}))
  }
})

t.test('the long syntax allows colons and commas in the paths of a device', async (t) => {
  for (const path of [
    '/dev/by-id/usb-00:12-if00',
    '/dev/pci-0:14.0-usb-0:1',
    '/a=1,b',
    '/dev/a"b',
  ]) {
    for (const more of [{}, { target: '/dev/x' }, { target: '/dev/x:1', permissions: 'r' }]) {
      const { labels, problems } = read({ devices: [{ source: path, ...more }, '/dev/b'] })
      t.equal(problems, '')
      t.strictSame(hostAccessOf(labels).devices, [
        { path, target: path, permissions: 'rwm', ...more },
        { path: '/dev/b', target: '/dev/b', permissions: 'rwm' },
      ])
    }
  }
  const { labels } = read({ devices: [{ source: '/a' }, { source: '/b', target: '/c:r' }] })
  t.equal(labels['skep.devices'], '/a:/a,/b:/c:r', 'the label of a deployed stack stays the same')
})
