// Damages each metadata file of the embedded runtime in many ways. The damaged file must be
// preserved and reported, and all other data must stay available.

import t from 'tap'
import { ImageIndex } from '../../../../agent/containers/images/image-index.ts'
import { ContainerFiles } from '../../../../agent/containers/runtime/container-files.ts'
import { HiddenParts } from '../../../../agent/containers/runtime/hidden-parts.ts'
import { NetworkList } from '../../../../agent/containers/runtime/network/network-list.ts'
import { openVolumes } from '../../../../agent/containers/runtime/volumes.ts'
import { Damages } from '../../../../agent/storage/damage.ts'
import type { Disk } from '../../../../agent/storage/disk.ts'
import { DurableFiles } from '../../../../agent/storage/durable-files.ts'
import { createPowerDisk, type PowerDisk } from '../../storage/power-disk.ts'
import { addImage, containerOf } from './stored.ts'

const clock = { nowMs: () => 5 }
const layer = Buffer.from('a file of a layer')
const written = Buffer.from('a file of a container')

/** Returns a disk with two containers, two volumes, a network and two images. */
async function stage(): Promise<PowerDisk> {
  const disk = createPowerDisk()
  const parts = await open(disk)
  for (const number of [1, 2]) {
    const config = { ...containerOf(number), endpoints: [place(`172.18.0.${number + 1}`)] }
    await parts.containers.prepare(config.id)
    await parts.containers.create(config, { HostConfig: { NetworkMode: 'own' } })
    await parts.containers.setWanted(config.id, true)
    await parts.containers.end(config, {
      status: 'ended',
      pid: 0,
      exitCode: 3,
      isOomKilled: false,
    })
    await write(disk, `${parts.containers.at(config.id)}/upper/file`, written)
    const volume = { name: `v${number}`, labels: {}, createdAtMs: 5, options: {} }
    await parts.volumes.ensure({ ...volume, isAnonymous: true })
    await write(disk, `${parts.volumes.directoryOf(volume.name)}/file`, written)
    await addImage({
      disk,
      index: parts.images,
      directory: '/runtime/images',
      number,
      content: layer,
    })
  }
  await parts.networks.put({
    id: networkId,
    name: 'own',
    bridge: 'br-0',
    mtu: 1500,
    isInternal: false,
    subnets: [{ subnet: '172.18.0.0/16', gateway: '172.18.0.1' }],
    local: { createdAtMs: 5, labels: {}, options: {} },
  })
  return disk
}

const networkId = 'e'.repeat(64) as NonNullable<ReturnType<NetworkList['all']>[number]['id']>
const place = (address: string) => ({ networkId, addresses: [address], mac: '' })

async function write(disk: Disk, path: string, bytes: Uint8Array): Promise<void> {
  const file = await disk.open(path, 'create')
  await file.resize(0)
  await file.write(0, bytes)
}

async function open(disk: Disk) {
  const logged: string[] = []
  const log = (level: string, event: string, fields?: object): void =>
    void logged.push(`${level} ${event} ${JSON.stringify(fields)}`)
  const damages = new Damages({ disk, log })
  const files = new DurableFiles({ disk, damages, log })
  const images = await ImageIndex.open({
    disk,
    directory: '/runtime/images',
    damages,
    reserveBytes: 9,
  })
  const volumes = openVolumes({ directory: '/runtime/volumes', files, clock })
  const networks = new NetworkList({ path: '/runtime/networks.json', files })
  const hidden = new HiddenParts({ memoryDirectory: '/memory', log })
  const containers = new ContainerFiles('/runtime/containers', { files, hidden })
  const found = containers.open()
  networks.rebuildLost(found.containers.map(({ config }) => ({ config, network: 'own' })))
  // Let the background work finish. It waits only for the simulated disk.
  for (let turn = 0; turn < 30; turn++) await new Promise((resolve) => setImmediate(resolve))
  return { damages, images, volumes, networks, containers, found, logged }
}

type Fault = (disk: PowerDisk, path: string) => Promise<Disk>

const refuse =
  (code: string): Fault =>
  async (disk, path) => ({
    ...disk,
    readNow: (wanted, bytesMax) => {
      if (wanted !== path) return disk.readNow(wanted, bytesMax)
      throw Object.assign(new Error(`${code}: ${path}`), { code, syscall: 'read' })
    },
    open: async (wanted, mode) => {
      if (wanted !== path || mode !== 'read') return disk.open(wanted, mode)
      throw Object.assign(new Error(`${code}: ${path}`), { code, syscall: 'open' })
    },
  })
const fill =
  (change: (bytes: Uint8Array) => Uint8Array): Fault =>
  async (disk, path) => {
    await write(disk, path, change(disk.files().get(path) ?? new Uint8Array(0)))
    return disk
  }
const texts = ['{}', '[]', 'null', '"yes"', '[{}]', '{"id":1,"format":2}', '{"mounts":[null]}']
const faults: Readonly<Record<string, Fault>> = {
  ...Object.fromEntries(['EIO', 'EMFILE', 'EACCES'].map((code) => [code, refuse(code)])),
  empty: fill(() => new Uint8Array(0)),
  'cut off': fill((bytes) => bytes.subarray(0, bytes.length >> 1)),
  garbage: fill((bytes) => bytes.map((byte) => byte ^ 0x85)),
  zeros: fill((bytes) => new Uint8Array(bytes.length)),
  ...Object.fromEntries(texts.map((text) => [text, fill(() => Buffer.from(text))])),
}

/** Reports whether this replacement content happens to be valid for the file. */
const isRight = (path: string, what: string): boolean =>
  (path.endsWith('request.json') && what.startsWith('{')) ||
  (path.endsWith('networks.json') && what === '[]')
/** Reports whether the file is only a backup copy or reserved space. */
const isSpare = (path: string): boolean => /\/(index\.copy|reserve)$/.test(path)

/** One file of each kind. */
const paths = [...(await stage()).files().keys()].filter(
  (path) => !/\/(file|fs)$|\/v2\/|\/0+2\//.test(path),
)

for (const path of paths) {
  t.test(path, async (t) => {
    for (const [what, fault] of Object.entries(faults)) {
      if (isRight(path, what)) continue
      const disk = await stage()
      const spoilt = await fault(disk, path)
      const before = disk.files()
      const { found, volumes, networks, images, damages } = await open(spoilt)
      const told = JSON.stringify(damages.texts())
      const name = `${what}: ${told}`
      const isLost = path.endsWith('/config.json')
      const isImage = path.includes('/configs/')
      t.equal(found.containers.length, isLost ? 1 : 2, name)
      t.equal(found.damaged.length, isLost ? 1 : 0)
      t.same(found.gone, [])
      t.equal(volumes.list().length, 2)
      t.ok(volumes.list().every((each) => each.isAnonymous || path.includes(each.name)))
      t.match(networks.get(networkId), { name: 'own', subnets: [{ subnet: '172.18.0.0/16' }] })
      t.equal(images.images.size, isImage ? 1 : 2)
      t.same(await images.unlistedDirectories(), [])
      t.same(images.unusedLayers(), [], 'the layers of an unreadable image are kept too')
      await images.save()
      const all = [...disk.files().values()].map((bytes) => Buffer.from(bytes).toString('latin1'))
      for (const [each, bytes] of before) {
        if (isSpare(each)) continue
        t.ok(all.includes(Buffer.from(bytes).toString('latin1')), `${each} is kept`)
      }
      if (!isSpare(path)) t.not(told, '[]', 'the damage is reported')
      // The next startup must work normally.
      const again = await open(disk)
      const isBack = isLost && spoilt !== disk
      t.equal(
        again.found.containers.length,
        isLost && !isBack ? 1 : 2,
        'an intact container is available again',
      )
      t.equal(again.volumes.list().length, 2)
      t.same(await again.images.unlistedDirectories(), [])
    }
  })
}

t.test('nothing is deleted when a directory cannot be listed', async (t) => {
  const id = containerOf(1).id
  const directories = ['', `/${id}/upper`].map((name) => `/runtime/containers${name}`)
  const parts = ['volumes', 'images', 'images/layers', 'images/holders']
  for (const directory of [...directories, ...parts.map((name) => `/runtime/${name}`)]) {
    const disk = await stage()
    if (directory.endsWith('upper')) await disk.remove(`/runtime/containers/${id}/config.json`)
    const before = [...disk.files()].filter(([path]) => !isSpare(path))
    const listNow: Disk['listNow'] = (wanted) => {
      if (wanted !== directory) return disk.listNow(wanted)
      throw Object.assign(new Error(`EIO: ${directory}`), { code: 'EIO', syscall: 'scandir' })
    }
    const { damages, found, images } = await open({
      ...disk,
      listNow,
      list: async (wanted) => listNow(wanted),
    })
    if (!/images(\/holders)?$/.test(directory)) t.match(damages.texts().join(), directory)
    t.equal(found.isWhole, directory !== '/runtime/containers')
    t.same(found.gone, [])
    t.same(images.unusedLayers(), [])
    await images.save()
    const all = [...disk.files().values()].map((bytes) => Buffer.from(bytes).toString('latin1'))
    for (const [path, bytes] of before) {
      t.ok(all.includes(Buffer.from(bytes).toString('latin1')), `${path} is kept`)
    }
    const again = await open(disk)
    t.equal(again.volumes.list().length, 2)
    t.equal(again.images.images.size, 2)
    t.same(await again.images.unlistedDirectories(), [])
  }
})
