// Parses a tree of any size in pieces. Skep, restic and rustic write trees without white space, and
// start each node with its name and type. A tree can therefore be cut without reading each character:
//
//   {"nodes":[{"name":"a",…},{"name":"b","type":"file",…,"content":["3f2a…","9c41…","e0
//                           ^ between two nodes                                    ^ between two IDs
//
// Neither pattern can occur inside a string, where quotes are escaped, and JSON.parse still checks
// every piece. A tree with another layout is parsed as a whole.

import { StringDecoder } from 'node:string_decoder'
import { damaged, parsing, plainBytesMax } from './repository.ts'
import { parseTree, readIds, type TreeNode } from './tree.ts'

/** A piece without an entry holds IDs that belong at the start of the next node's content. */
export type TreePiece =
  | TreeNode
  | {
      readonly entry?: undefined
      readonly subtree?: undefined
      readonly content: readonly string[]
    }

const defaultPieceBytes = 32 * 1024
const treeStart = '{"nodes":['
const contentStart = '"content":['
const boundary = '},{"name":"'
/** Extended attributes also have a name, but no type. */
const nodeBoundary = /\},\{"name":"(?:[^"\\]|\\.){1,4096}","type":/y

/** Yields the pieces of a tree. Throws `damaged-data`. */
export function* parseTreeParts(
  parts: Iterable<Buffer>,
  pieceBytes: number = defaultPieceBytes,
): Generator<TreePiece> {
  const decoder = new StringDecoder()
  let text = ''
  let cutLength = pieceBytes
  for (const part of parts) {
    for (let at = 0; at < part.length; at += pieceBytes) {
      text += decoder.write(part.subarray(at, at + pieceBytes))
      if (text.length > plainBytesMax) throw damaged('a tree has a node that is too large')
      if (text.length < cutLength) continue
      if (text.startsWith(treeStart)) text = yield* cutContent(yield* cutNodes(text))
      cutLength = Math.max(pieceBytes, 2 * text.length)
    }
  }
  yield* parseTree(text + decoder.end())
}

/** Yields the nodes before the last boundary, and returns the text without them. */
function* cutNodes(text: string): Generator<TreePiece, string> {
  for (let at = text.lastIndexOf(boundary); at > 0; at = text.lastIndexOf(boundary, at - 1)) {
    nodeBoundary.lastIndex = at
    if (!nodeBoundary.test(text)) continue
    yield* parseTree(`${text.slice(0, at)}}]}`)
    return treeStart + text.slice(at + 2)
  }
  return text
}

/** Yields the complete IDs if the text ends within the content of its only node. */
function* cutContent(text: string): Generator<TreePiece, string> {
  const start = text.indexOf(contentStart) + contentStart.length
  const end = text.lastIndexOf(',')
  if (start < contentStart.length || end < start || text.includes(']', start)) return text
  const head = text.slice(0, start)
  const content = parsing('a tree', () => {
    const { nodes } = JSON.parse(`${text.slice(0, end)}]}]}`)
    return nodes.length === 1 ? readIds(nodes[0].content, 'content') : undefined
  })
  if (content === undefined) return text
  yield { content }
  return head + text.slice(end + 1)
}
