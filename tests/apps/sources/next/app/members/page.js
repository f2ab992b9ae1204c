export default function Members() {
  return <h1>Members of edition-1</h1>;
}
