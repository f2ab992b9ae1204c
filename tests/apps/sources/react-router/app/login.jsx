import { redirect } from "react-router";

export async function action({ request }) {
  const name = (await request.formData()).get("name");
  return redirect("/members", { headers: { "Set-Cookie": `member=${encodeURIComponent(name)}; Path=/` } });
}

export default function Login() {
  return <form method="post"><input name="name" /></form>;
}
