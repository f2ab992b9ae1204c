import { logIn } from "../actions";

export default function Login() {
  return <form action={logIn}><input name="name" /></form>;
}
