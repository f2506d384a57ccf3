// A tree of plain objects that says what the page is to show (a virtual DOM). Making one needs no browser;
// draw.ts lays it over the document. Text in it only ever becomes a text node.

export interface Tree {
  readonly tag: string
  readonly props: Props
  readonly children: readonly (Tree | string)[]
}

/**
 * Attributes by their names in HTML. Besides: `key` tells siblings apart, so that each keeps its element, and with
 * it focus and selection; `on...` takes a function; `--...` is a custom property of CSS.
 */
export type Props = Readonly<
  Record<string, string | number | boolean | undefined | ((event: never) => void)>
>

/** `false`, `undefined` and the empty text show nothing, so that `isSo && h(...)` reads well. */
export type Content = Tree | string | false | undefined | readonly Content[]

export function h(tag: string, props: Props = {}, ...content: readonly Content[]): Tree {
  return { tag, props, children: flatten(content) }
}

export function flatten(content: Content, into: (Tree | string)[] = []): (Tree | string)[] {
  if (content === undefined || content === false || content === '') return into
  if (typeof content === 'string' || 'tag' in content) into.push(content)
  else for (const each of content) flatten(each, into)
  return into
}

/** The value of `class`, of those names that apply. */
export function classes(...names: readonly (string | false | undefined)[]): string | undefined {
  return names.filter(Boolean).join(' ') || undefined
}
