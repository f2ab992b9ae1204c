Rails.application.routes.draw do
  root "pages#home", via: %i[get post]
  get "greeting" => "pages#greeting"
  get "login" => "pages#login"
  post "login" => "pages#enter"
  get "members" => "pages#members"
  get "members/report" => "pages#report"
end
