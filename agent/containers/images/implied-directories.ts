// Folders that a layer has files for and does not describe: `tmp/file` without `tmp/`, as small tools append it.
// Over a lower layer's folder they would hide its owner and mode, and nobody but root could write into /tmp. So
// they take both from below, as with containerd, once all layers of the image are here:
//
//   layer unpacked --> its folder has a list `implied` --> image whole: settled, and the list goes
//
// The list is JSON; each character of a path is a byte (latin1). The first image that a layer comes with decides: layers that several images have are not told apart.

import {
  closeSync,
  existsSync,
  fchmodSync,
  fchownSync,
  lstatSync,
  openSync,
  readFileSync,
  rmSync,
  type Stats,
} from 'node:fs'
import { list, parseJson, text } from '../../../core/base/loose-json.ts'
import { syncFileSystem } from '../../../net/linux/file.ts'
import { LayerDirectory, partsOf } from './layer-directory.ts'
import { layerParts } from './layer-record.ts'

export function hasImplied(layer: string): boolean {
  return existsSync(listOf(layer))
}

/** Does it for an image: its layers' folders, the lowest first. May be done again after a crash. */
export function settleImplied(layers: readonly string[]): void {
  layers.forEach((layer, at) => {
    if (!hasImplied(layer)) return
    const below = layers.slice(0, at).toReversed()
    for (const path of list(parseJson(readFileSync(listOf(layer), 'utf8'))).map(text)) {
      const found = directoryBelow(below, path)
      if (found !== undefined) dress(layer, path, found)
    }
    const fd = openSync(layer, 'r')
    try {
      syncFileSystem(fd)
    } finally {
      closeSync(fd)
    }
    rmSync(listOf(layer), { force: true })
  })
}

/** The folder that a container would see there, were it not for the layer above; undefined: none. */
function directoryBelow(layers: readonly string[], path: string): Stats | undefined {
  for (const layer of layers) {
    const found = walk(layer, path, (directory, name) =>
      lstatSync(directory.place(name), { throwIfNoEntry: false }),
    )
    // A file, a link or a sign that something is gone hides what is further down.
    if (found !== undefined) return found.isDirectory() ? found : undefined
  }
  return undefined
}

function dress(layer: string, path: string, { uid, gid, mode }: Stats): void {
  walk(layer, path, (directory, name) => {
    if (!directory.step(name)) return
    fchownSync(directory.here.fd, uid, gid)
    fchmodSync(directory.here.fd, mode & 0o7777)
  })
}

/** Does something in the folder that a path's last part is in; where the way there ends earlier, with what ends it. */
function walk<T>(
  layer: string,
  path: string,
  work: (directory: LayerDirectory, name: string) => T | undefined,
): T | undefined {
  const directory = new LayerDirectory(`${layer}/${layerParts.files}`, { isChanged: false })
  try {
    const parts = partsOf(path)
    const name = parts.pop() ?? '.'
    const end = parts.find((part) => !directory.step(part))
    return work(directory, end ?? name)
  } finally {
    directory.close()
  }
}

function listOf(layer: string): string {
  return `${layer}/${layerParts.implied}`
}
