// Packs the metadata of a scanned entry into a short text, which copies and backups keep in a scratch.

import { present } from '../../../core/base/assert.ts'
import type { Xattr } from '../../../net/linux/file-metadata.ts'
import { type EntryType, entryTypes, type ScannedEntry } from '../../base/tree-entry.ts'

type Metadata = Pick<
  ScannedEntry,
  'type' | 'mode' | 'uid' | 'gid' | 'linkCount' | 'device' | 'xattrs' | 'target'
>

export function packMetadata(entry: Metadata): string {
  const { type, mode, uid, gid, linkCount, device, target } = entry
  const xattrs = entry.xattrs.map(
    ([name, value]) => `${btoa(name)}:${Buffer.from(value).toString('base64')}`,
  )
  return `${entryTypes.indexOf(type)} ${mode} ${uid} ${gid} ${linkCount} ${device} ${xattrs.join()} ${target}`
}

export function unpackMetadata(packed: string): Metadata {
  const [, mode, uid, gid, linkCount, device = '', xattrs, ...target] = packed.split(' ')
  return {
    type: packedType(packed),
    mode: Number(mode),
    uid: Number(uid),
    gid: Number(gid),
    linkCount: Number(linkCount),
    device: BigInt(device),
    xattrs: xattrs ? xattrs.split(',').map(parseXattr) : [],
    target: target.join(' '),
  }
}

export function packedType(packed: string): EntryType {
  return present(entryTypes[Number(packed[0])], 'the type of an entry')
}

function parseXattr(text: string): Xattr {
  const [name = '', value = ''] = text.split(':')
  return [atob(name), Buffer.from(value, 'base64')]
}
