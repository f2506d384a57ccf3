// Corrects the owner and mode of implied directories. For example, `tmp/` is implied if a layer
// contains `tmp/file` but no entry for `tmp/`. Such directories are common in layers written by
// small tools. Default attributes on an implied directory would hide the owner and mode in the
// lower layer, so that only root could write to /tmp. As in containerd, the owner and mode are
// copied from the lower layers once the image is complete:
//
//   layer unpacked --> list `implied` written --> image complete --> attributes copied, list removed
//
// The list is JSON, and each character of a path represents one byte (latin1). If several images
// share a layer, the first image determines the attributes.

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
import { partsOf } from '../../base/confined-path.ts'
import { LayerDirectory } from './layer-directory.ts'
import { layerParts } from './layer-record.ts'

/**
 * Corrects the owner and mode of implied directories, which contain files but have no entry of
 * their own in a layer's archive. `layers` lists the image's layer directories, lowest first. The
 * call is safe to repeat after a crash.
 */
export function settleImplied(layers: readonly string[]): void {
  layers.forEach((layer, at) => {
    if (!existsSync(listOf(layer))) return
    const below = layers.slice(0, at).toReversed()
    for (const path of list(parseJson(readFileSync(listOf(layer), 'utf8'))).map(text)) {
      const found = directoryBelow(below, path)
      if (found !== undefined) setOwnerAndMode(layer, path, found)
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

/**
 * Returns the attributes of the directory that the lower layers have at this path, or undefined if
 * they have none.
 */
function directoryBelow(layers: readonly string[], path: string): Stats | undefined {
  for (const layer of layers) {
    const found = walk(layer, path, (directory, name) =>
      lstatSync(directory.place(name), { throwIfNoEntry: false }),
    )
    // If this layer has a file, link or whiteout at the path, that entry hides any directory in the
    // lower layers.
    if (found !== undefined) return found.isDirectory() ? found : undefined
  }
  return undefined
}

function setOwnerAndMode(layer: string, path: string, { uid, gid, mode }: Stats): void {
  walk(layer, path, (directory, name) => {
    if (!directory.step(name)) return
    fchownSync(directory.here.fd, uid, gid)
    fchmodSync(directory.here.fd, mode & 0o7777)
  })
}

/**
 * Calls `work` with the last component of a path and its parent directory. If an earlier component
 * is not a directory, `work` receives that component instead.
 */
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
